"""The port for clients on other hosts: etcd's v3 API in JSON, answered by the node's service.

Every request becomes one of the admin protocol, with the rights of the client's certificate. So it
is checked, bounded and passed on to the leader like those of clients on this host.
"""

import asyncio
import heapq
import json
from base64 import b64encode
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from http import HTTPStatus
from itertools import islice
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeVar

from google.protobuf.message import Message

from raftd.etcd import codec as etcd
from raftd.etcd.codec import Fields, Refused
from raftd.service.access import USERS_MAX, User, refusal
from raftd.service.budget import Account
from raftd.service.service import Asked, Service
from raftd.state_machine.interface import CommandRefused, HistoryCompacted
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.kv.records import keys_of
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import ClientName, SecurityError, client_in
from raftd.web.server import Answer, Limits, Request
from raftwire import kv
from raftwire.admin import (
    Request as NodeRequest,
    Response,
    new_key,
)
from raftwire.errors import AdminError, Code
from raftwire.limits import KIB, MIB, NUMBER_MAX
from raftwire.proto.admin_pb2 import QueryRequest
from raftwire.proto.kv_pb2 import KeyValue, KvCommand, KvRange, KvWatch, KvWatchEvent, KvWatchEvents

T = TypeVar("T")

ETCD_VERSION: Final = "3.5.0"
"""The version whose API this is; clients choose their paths by it."""

ANSWER_BYTES_MAX: Final = 16 * MIB
"""Keys and values in one answer."""

LEASE_KEYS_MAX: Final = 10_000
"""Keys of a lease in one answer."""

BULK_PAIRS: Final = 1000
"""A read of so many pairs is logged, as writes are."""

RANGES_MAX: Final = 4
"""Ranges of one client whose pairs are in memory; others wait, since they would take no less time
together."""

_STEP_PAIRS: Final = 200
_STEP_BYTES: Final = 256 * KIB
_CHECK_SECONDS: Final = 2.0
"""How often the certificate behind an open watch is checked again."""

_ENCODER: Final = json.JSONEncoder(separators=(",", ":"))
_KIND: Final = "application/json"
_SORT_FIELDS: Final = {
    "KEY": "key", "VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision",
    "VALUE": "value",
}  # fmt: skip


LIMITS: Final = Limits(connections=1024, body_bytes=6 * MIB, idle=300.0)
"""Bodies have room for the largest proposal that can be configured, in base64."""


class _Client(NamedTuple):
    user: User
    account: Account
    ranges: asyncio.Semaphore
    certificate: ClientName | None


class ClientPort:
    def __init__(self, service: Service, machine: KvMachine) -> None:
        self._service = service
        self._member = service.member
        self._machine = machine
        self._cluster_id = str(int.from_bytes(self._member.identity.cluster_id[:8]))
        self._shares = lru_cache(USERS_MAX)(
            lambda user: (Account(limited=user.role == "ro"), asyncio.Semaphore(RANGES_MAX))
        )

    async def answer(self, request: Request) -> Answer:
        try:
            if "origin" in request.headers:
                raise Refused(etcd.DENIED, "requests of web pages are refused")
            client = self._client(request.certificate)
            if request.method == "GET":
                return self._page(request.path)
            _, version, path = (request.path + "//").split("/", 2)
            method = _METHODS.get(path.rstrip("/"))
            if method is None or version not in ("v3", "v3beta", "v3alpha"):
                raise Refused(
                    etcd.UNIMPLEMENTED, f"{request.path} is not supported; see raftd-clients(7)"
                )
            if request.method != "POST":
                raise Refused(etcd.UNIMPLEMENTED, "use POST")
            if (
                len(request.body)
                > (most := self._member.config.max_entry_bytes) * 4 // 3 + 64 * KIB
            ):
                raise Refused(*etcd.TOO_LARGE, f"the limit is {most} bytes: --max-entry-bytes")
            work = method(self, client, bytes(request.body))
            found: dict[str, Any] | Answer = await self._service.rounds.run(work, client.account)
            return found if isinstance(found, Answer) else Answer(200, _line(found), _KIND)
        except AdminError as error:
            refused = Refused.of(error)
        except Refused as error:
            refused = error
        except CommandRefused as error:
            refused = Refused(etcd.INVALID, str(error))
        except Exception as error:
            self._service.contain(error)
            refused = Refused(etcd.INTERNAL, f"the request failed: {type(error).__name__}")
        return Answer(etcd.HTTP_STATUS[refused.code], _line(refused.as_dict()), _KIND)

    # --- who asks -----------------------------------------------------------------------------

    def _client(self, certificate: Mapping[str, Any] | None) -> _Client:
        """Return the client of a connection, with its rights; without TLS, any on this host."""
        material, name = self._member.security.material, None
        if self._member.config.insecure_clients:
            user = User(0, 0, "write", "insecure")
        elif certificate is None or material is None:
            raise Refused(etcd.UNAUTHENTICATED, "a certificate is needed")
        else:
            try:
                name = client_in(certificate, material.name.cluster)
            except SecurityError as error:
                raise Refused(etcd.UNAUTHENTICATED, str(error)) from None
            user = User(0, 0, "write" if name.writes else "ro", name.name)
        client = _Client(user, *self._shares(user), name)
        self._check(client)
        return client

    def _check(self, client: _Client) -> None:
        """Refuse a client whose certificate has expired, or that the cluster refuses by now."""
        name, denied = client.certificate, self._machine.denied
        if name is None:
            return
        if name.not_after_ms <= now_ms():
            raise Refused(etcd.UNAUTHENTICATED, "the certificate has expired")
        if denied and (name.name in denied or name.serial in denied):
            self._service.record.refused(client.user, "connect")
            raise Refused(etcd.UNAUTHENTICATED, "this client was denied (raftctl tls deny)")

    # --- asking the node ----------------------------------------------------------------------

    def _header(self, revision: int = 0) -> dict[str, str]:
        raft = self._member.consensus.raft
        return {
            "cluster_id": self._cluster_id,
            "member_id": str(raft.id),
            "revision": str(revision or self._machine.revision),
            "raft_term": str(raft.term),
        }

    async def _ask(self, client: _Client, request: NodeRequest) -> Response:
        """Have the node serve a request; its access rules decide."""
        call = Asked(self._service.answers, client.user, client.account)
        self._service.serve(call, request)
        try:
            return await call.answer()
        finally:
            call.end_requests()

    async def _read(self, client: _Client, *, stale: bool = False) -> None:
        """Return when the state may be read here: it then holds all that was acknowledged."""
        request = NodeRequest(id=1)
        request.query.data = kv.get(b"-")
        if stale:
            request.query.consistency = QueryRequest.STALE
        await self._ask(client, request)

    async def write(self, client: _Client, command: KvCommand) -> dict[str, Any]:
        """Have the cluster carry out a command, and return the answer to it."""
        request = NodeRequest(id=1)
        request.propose.data = command.SerializeToString()
        code, revision = "unknown", 0
        try:
            response = await self._ask(client, request)
            found = kv.read_result(response.propose.result)
            code, revision = "ok", found.revision
        except AdminError as error:
            code = str(error.code)
            raise
        finally:
            if code != Code.PERMISSION:
                kind = command.WhichOneof("command") or ""
                self._record(client, kind, getattr(command, kind), code, revision)
        answer = etcd.result(command, found, self._header(revision))
        if found.more:
            # A lease has more keys than one command may delete.
            return await self.write(client, command)
        return answer

    def _record(
        self, client: _Client, verb: str, wanted: Message, code: str, revision: int
    ) -> None:
        keys = {
            name: getattr(wanted, name).decode("utf-8", "backslashreplace")[:200]
            for name in ("key", "range_end")
            if getattr(wanted, name, b"")
        }
        serial = client.certificate.serial if client.certificate else ""
        self._service.record.client_wrote(
            client.user, role=client.user.role, serial=serial, verb=verb, result=code,
            revision=revision, **keys,
        )  # fmt: skip

    # --- keys ---------------------------------------------------------------------------------

    async def _range(self, client: _Client, body: bytes) -> Answer:
        fields = etcd.message(body)
        key, end = fields.range()
        limit, revision = fields.number("limit"), fields.number("revision")
        target, descending = fields.order()
        keys_only, count_only = fields.flag("keys_only"), fields.flag("count_only")
        stale = fields.flag("serializable")
        least = {name: fields.number(f"min_{name}") for name in ("mod_revision", "create_revision")}
        most = {name: fields.number(f"max_{name}") for name in least}
        fields.end()
        await self._read(client, stale=stale)
        bounded = any((*least.values(), *most.values()))
        if not (end or revision or keys_only or count_only or bounded):
            # Most reads are of one key as it is now, which needs no steps.
            one = list(self._machine.pairs(self._member.applier.reader, key, end))
            return Answer(
                200, _line(etcd.range_result(one, len(one), False, self._header())), _KIND
            )
        async with client.ranges:
            now = self._machine.revision
            if revision > now:
                raise Refused(*etcd.FUTURE)
            in_order = target == "KEY" and not descending
            past = revision not in (0, now)
            whole = past or not in_order or bounded
            keep = 2**63 if whole or not limit else limit
            if count_only and not past:
                keep = 0
            bare = count_only or (keys_only and target != "VALUE")
            found, count = await self._pairs(key, end, keep, bare)
            if past:
                watch = KvWatch(key=key, range_end=end, prev_kv=True)
                await self._take_back(found, watch, revision, now, bare)
                count = len(found)
            # It takes long to copy or free many pairs, too: each is moved in its step.
            pairs: deque[KeyValue] = deque()
            async for each in _in_steps(found.popitem()[1] for _ in range(len(found))):
                if all(
                    least[name] <= getattr(each, name) <= (most[name] or 2**63) for name in least
                ):
                    pairs.appendleft(each)
            if past:
                await _sort(pairs, "key", reverse=False)
            if not in_order:
                await _sort(pairs, _SORT_FIELDS[target], reverse=descending)
            if len(pairs) >= BULK_PAIRS:
                self._record(client, "range", KvRange(key=key, range_end=end), "ok", now)
            more = bool(limit) and max(len(pairs), 0 if whole else count) > limit
            rest = _json(etcd.range_result((), count, more and not count_only, self._header(now)))
            wanted = 0 if count_only else limit or len(pairs)
            shown = bytearray()
            async for each in _in_steps(_taken(pairs)):
                if wanted:
                    wanted -= 1
                    if keys_only:
                        each.value = b""
                    shown += (b"," if shown else b'{"kvs":[') + _json(etcd.pair(each))
            shown += (b"]," + rest[1:] if shown else rest) + b"\n"
            return Answer(200, shown, _KIND)

    async def _pairs(
        self, key: bytes, end: bytes, keep: int, bare: bool
    ) -> tuple[dict[bytes, KeyValue], int]:
        """Return the first pairs of a range and their number in all, as of one moment."""
        found: dict[bytes, KeyValue] = {}
        count = size = 0
        async for each in _in_steps(self._machine.pairs(self._member.applier.reader, key, end)):
            count += 1
            if count <= keep:
                size = _add(found, each, size, bare)
        return found, count

    async def _take_back(
        self, found: dict[bytes, KeyValue], watch: KvWatch, revision: int, now: int, bare: bool
    ) -> None:
        """Take back the changes after ``revision``, if the history still has them; in no order."""
        seen: set[bytes] = set()
        position, size = revision + 1, 0
        request = watch.SerializeToString()
        while position <= now:
            try:
                page = self._machine.changes(self._member.applier.reader, request, position)
            except HistoryCompacted:
                raise Refused(*etcd.COMPACTED) from None
            position = page.next
            for event in KvWatchEvents.FromString(page.data).events:
                changed = event.kv.key
                if changed in seen or event.kv.mod_revision > now:
                    continue
                seen.add(changed)
                found.pop(changed, None)
                if event.HasField("prev"):
                    size = _add(found, event.prev, size, bare)
                elif event.kv.version != 1:  # There was a pair, which the history did not keep.
                    raise Refused(*etcd.COMPACTED)
            await asyncio.sleep(0)

    # --- leases -------------------------------------------------------------------------------

    async def _grant(self, client: _Client, body: bytes) -> dict[str, Any]:
        fields = etcd.message(body)
        lease = fields.number("ID") or int(new_key(), 16) % NUMBER_MAX + 1
        ttl = max(1, fields.number("TTL"))
        fields.end()
        command = KvCommand.FromString(kv.lease_grant(lease, ttl))
        return {**await self.write(client, command), "ID": str(lease), "TTL": str(ttl)}

    async def _revoke(self, client: _Client, body: bytes) -> dict[str, Any]:
        fields = etcd.message(body)
        command = KvCommand.FromString(kv.lease_revoke(fields.number("ID")))
        fields.end()
        answer = await self.write(client, command)
        return {"header": answer["header"]}

    async def _times(self, client: _Client, ids: list[int], *, renew: bool) -> dict[int, int]:
        """Return the milliseconds that leases have left; 0: they have ended."""
        request = NodeRequest(id=1)
        request.leases.ids.extend(ids)
        request.leases.renew = renew
        response = await self._ask(client, request)
        return {each.id: each.left_ms for each in response.leases.leases}

    async def _keep_alive(self, client: _Client, body: bytes) -> Answer:
        """Renew the leases of all messages of the request, and answer each."""
        ids = []
        for fields in etcd.messages(body):
            ids.append(fields.number("ID"))
            fields.end()
        times = await self._times(client, ids, renew=True)
        lines = []
        for lease in ids:
            left = {"TTL": str(-(-times[lease] // 1000))} if times[lease] else {}
            lines.append(_line({"result": {"header": self._header(), "ID": str(lease), **left}}))
        return Answer(200, b"".join(lines), _KIND)

    async def _time_to_live(self, client: _Client, body: bytes) -> dict[str, Any]:
        fields = etcd.message(body)
        lease, keys = fields.number("ID"), fields.flag("keys")
        fields.end()
        times = await self._times(client, [lease], renew=False)
        answer = {"header": self._header(), "ID": str(lease), "TTL": "-1"}
        granted = self._machine.leases.get(lease)
        if granted is None:
            return answer
        answer |= {"TTL": str(times[lease] // 1000), "grantedTTL": str(granted)}
        if keys:
            found = list(islice(keys_of(self._member.applier.reader, lease), LEASE_KEYS_MAX + 1))
            if len(found) > LEASE_KEYS_MAX:
                raise Refused(etcd.EXHAUSTED, f"the lease has more than {LEASE_KEYS_MAX} keys")
            answer["keys"] = [b64encode(key).decode() for key in found]
        return answer

    async def _leases(self, client: _Client, body: bytes) -> dict[str, Any]:
        await self._read(client)
        return {"header": self._header(), "leases": [{"ID": str(i)} for i in self._machine.leases]}

    # --- watches ------------------------------------------------------------------------------

    async def _watch(self, client: _Client, body: bytes) -> Answer:
        outer = etcd.message(body)
        if "create_request" not in outer.names():
            raise Refused(etcd.INVALID, "a watch needs a create_request")
        fields = outer.message("create_request")
        outer.end()
        wanted = KvWatch(
            key=fields.data("key") or b"\0",  # From the first key on, unlike in other requests.
            range_end=fields.data("range_end"),
            prev_kv=fields.flag("prev_kv"),
            start_revision=fields.number("start_revision") or self._machine.revision + 1,
        )
        filters = fields.words("filters", ("NOPUT", "NODELETE"))
        progress, watch_id = fields.flag("progress_notify"), fields.number("watch_id")
        fields.flag("fragment")  # Answers are never split.
        fields.end()
        named = {"watch_id": str(watch_id)} if watch_id else {}
        request = NodeRequest(id=1)
        request.watch.data = wanted.SerializeToString()
        if refused := refusal(request, client.user.role):
            raise refused
        return Answer(200, self._changes(client, request, filters, progress, named), _KIND)

    async def _changes(
        self,
        client: _Client,
        request: NodeRequest,
        filters: set[str],
        progress: bool,
        named: Mapping[str, str],
    ) -> AsyncGenerator[bytes]:
        """Yield a line for the watch itself, then one for each answer that has changes."""

        def line(revision: int = 0, **more: object) -> bytes:
            return _line({"result": {"header": self._header(revision), **named, **more}})

        def changes(found: KvWatchEvents) -> bytes:
            events = [
                etcd.event(each) for each in found.events if _FILTERS[each.type] not in filters
            ]
            if events:
                return line(found.revision, events=events)
            return line(found.revision) if progress else b""

        call = Asked(self._service.answers, client.user, client.account)
        yield line(created=True)
        self._service.serve(call, request)
        answer = asyncio.ensure_future(call.answer())
        try:
            while True:
                await asyncio.wait({answer}, timeout=_CHECK_SECONDS)
                self._check(client)
                if answer.done():
                    found = kv.read_events(answer.result().watch.data)
                    if text := self._service.rounds.measured(
                        partial(changes, found), client.account
                    ):
                        yield text
                    answer = asyncio.ensure_future(call.answer())
        except AdminError as error:
            if error.code == Code.COMPACTED:
                # Where to start again; `cancel_reason` says why.
                first = error.details["first_index"]
                yield line(canceled=True, compact_revision=first, cancel_reason=error.message)
            else:
                yield _stream_error(Refused.of(error))
        except Refused as error:
            yield _stream_error(error)
        finally:
            answer.cancel()
            call.end_requests()

    # --- the cluster --------------------------------------------------------------------------

    async def _members(self, client: _Client, body: bytes) -> dict[str, Any]:
        own, now = self._member, self._member.loop.time()
        raft, prs = own.consensus.raft, own.consensus.raft.prs
        members = []
        for node_id in sorted(prs.ids()):
            link = own.outbound.link(node_id)
            url = link.state.client_url if link is not None else ""
            if node_id == raft.id:
                url = own.config.client_url
            member: dict[str, Any] = {"ID": str(node_id), "name": f"node-{node_id}"}
            member["peerURLs"] = [f"raftd://{own.book.find(node_id, now)}"]
            member |= {"clientURLs": [url]} if url else {}
            members.append(member | ({"isLearner": True} if node_id in prs.learner_ids() else {}))
        return {"header": self._header(), "members": members}

    async def _status(self, client: _Client, body: bytes) -> dict[str, Any]:
        own, raft = self._member, self._member.consensus.raft
        size = str(own.store.kv.disk_usage())
        return {
            "header": self._header(), "version": ETCD_VERSION, "dbSize": size, "dbSizeInUse": size,
            "leader": str(own.consensus.cluster.leader), "raftIndex": str(raft.raft_log.committed),
            "raftTerm": str(raft.term), "raftAppliedIndex": str(raft.raft_log.applied),
        }  # fmt: skip

    async def _no_passwords(self, client: _Client, body: bytes) -> dict[str, Any]:
        raise Refused(etcd.PRECONDITION, "etcdserver: authentication is not enabled")

    async def _auth_status(self, client: _Client, body: bytes) -> dict[str, Any]:
        return {"header": self._header(), "enabled": False}

    def _page(self, path: str) -> Answer:
        if path == "/version":
            found = {"etcdserver": ETCD_VERSION, "etcdcluster": ETCD_VERSION}
            return Answer(200, _line(found), _KIND)
        if path == "/health":
            health = self._member.health()
            reason = "; ".join(each.text for each in health.reasons)
            found = {"health": "true" if health.ready else "false", "reason": reason}
            return Answer(200 if health.ready else 503, _line(found), _KIND)
        raise Refused(etcd.UNIMPLEMENTED, f"GET {path} is not supported: use POST")


_Method = Callable[[ClientPort, _Client, bytes], Coroutine[Any, Any, dict[str, Any] | Answer]]
_FILTERS: Final = {KvWatchEvent.PUT: "NOPUT", KvWatchEvent.DELETE: "NODELETE"}


def _command(make: Callable[[Fields], KvCommand]) -> _Method:
    async def change(port: ClientPort, client: _Client, body: bytes) -> dict[str, Any]:
        fields = etcd.message(body)
        return await port.write(client, make(fields))

    return change


_METHODS: Final[Mapping[str, _Method]] = {
    "kv/range": ClientPort._range,
    "kv/put": _command(etcd.put),
    "kv/deleterange": _command(etcd.delete_range),
    "kv/txn": _command(etcd.txn),
    "kv/compaction": _command(etcd.compact),
    "lease/grant": ClientPort._grant,
    "lease/keepalive": ClientPort._keep_alive,
    **{
        f"{place}lease/{name}": method
        for place in ("", "kv/")
        for name, method in (
            ("revoke", ClientPort._revoke),
            ("timetolive", ClientPort._time_to_live),
            ("leases", ClientPort._leases),
        )
    },
    "watch": ClientPort._watch,
    "cluster/member/list": ClientPort._members,
    "maintenance/status": ClientPort._status,
    "auth/authenticate": ClientPort._no_passwords,
    "auth/status": ClientPort._auth_status,
}


def _add(found: dict[bytes, KeyValue], pair: KeyValue, size: int, bare: bool) -> int:
    """Add a pair, without its value if ``bare``, to ``size`` bytes of others; return their size."""
    if bare:
        pair.value = b""
    size += len(pair.key) + len(pair.value)
    if size > ANSWER_BYTES_MAX:
        most = ANSWER_BYTES_MAX // MIB
        raise Refused(etcd.EXHAUSTED, f"this is more than {most} MiB: set a limit, or read parts")
    found[pair.key] = pair
    return size


async def _in_steps(pairs: Iterable[KeyValue]) -> AsyncGenerator[KeyValue]:
    """Yield each pair, and let other work have its turn after some of them, or large ones."""
    done = 0.0
    for pair in pairs:
        done += 1 / _STEP_PAIRS + len(pair.value) / _STEP_BYTES
        yield pair
        if done >= 1:
            done = 0.0
            await asyncio.sleep(0)


def _taken(pairs: deque[KeyValue]) -> Iterator[KeyValue]:
    while pairs:
        yield pairs.popleft()


async def _sort(pairs: deque[KeyValue], field: str, *, reverse: bool) -> None:
    """Sort short parts, each in one step, and merge them."""
    key = attrgetter(field)
    parts = []
    while pairs:
        parts.append(deque(sorted(islice(_taken(pairs), _STEP_PAIRS), key=key, reverse=reverse)))
        await asyncio.sleep(0)
    async for each in _in_steps(heapq.merge(*map(_taken, parts), key=key, reverse=reverse)):
        pairs.append(each)


def _json(found: Mapping[str, Any]) -> bytes:
    return _ENCODER.encode(found).encode()


def _line(found: Mapping[str, Any]) -> bytes:
    return _json(found) + b"\n"


def _stream_error(error: Refused) -> bytes:
    status = HTTPStatus(etcd.HTTP_STATUS[error.code])
    said = {"grpc_code": error.code, "http_code": status, "http_status": status.phrase}
    return _line({"error": said | {"message": error.text}})
