"""The same requests go to raftd and to a real etcd. Only what the manual lists may differ.

Each difference of that list has a function here that shows it on both servers. The random requests
pass over a difference only through `allowed`, by its name in the list. Every etcd on PATH is
compared, so several versions can be in one run.
"""

import contextlib
import json
import random
import re
from pathlib import Path

import grpc
import pytest

from tests.etcd.grpc_client import GrpcClient
from tests.etcd.random_requests import Requests, may_change_a_key_twice, steps_of
from tests.etcd.servers import b64, installed_etcds, running_etcd, running_raftd
from tests.harness.needs import needs

pytestmark = needs("etcd")

MANUAL = Path(__file__).parents[2] / "man" / "raftd-clients.7.md"
DIFFERENCES = {}


def difference(name):
    return lambda show: DIFFERENCES.setdefault(name, show)


def allowed(name):
    assert name in DIFFERENCES
    return True


@contextlib.contextmanager
def both(program):
    with running_etcd(program) as etcd, running_raftd() as cluster:
        yield cluster.ports[1], etcd


@pytest.fixture(scope="module", params=installed_etcds() or ["etcd"])
def etcd(request):
    return request.param


def is_3_4(port):
    return json.loads(port.get("/version")[1])["etcdserver"].startswith("3.4.")


@pytest.fixture(scope="module")
def servers(etcd):
    with both(etcd) as found:
        yield found


# --- random requests --------------------------------------------------------------------------


def comparable(found):
    """Return an answer without what names the server, or is allowed to differ in every answer."""
    if isinstance(found, list):
        return [comparable(each) for each in found]
    if not isinstance(found, dict):
        return found
    if "code" in found:
        return {"code": found["code"], "message": found["message"]}
    kept = {}
    for name, value in found.items():
        if value == [] and allowed("Empty lists"):
            continue
        if name == "header":
            kept[name] = value.get("revision")
        elif name == "response_txn" and allowed("Inner headers"):
            kept[name] = comparable(value | {"header": {}})
        elif name in ("leases", "keys"):  # etcd has them in no order.
            kept[name] = sorted(value, key=json.dumps)
        elif name == "TTL":  # It passes with the time.
            kept[name] = int(value) > 0
        else:
            kept[name] = comparable(value)
    return kept


def ranges_of(path, body):
    return [body] if path == "kv/range" else list(steps_of(body, "request_range"))


def sorts_unlike_etcd(wanted):
    """Return whether the pairs of a range may depend on how etcd sorts."""
    return wanted.get("sort_target", "KEY") != "KEY"


def without_ties(found, body):
    """Return the answer to a sorted range with nothing but what its pairs are sorted by."""
    names = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision"}
    name = names.get(body["sort_target"], "value")
    pairs = found.get("kvs", [])
    whole = sorted(pairs, key=lambda pair: pair["key"]) if "more" not in found else None
    return found | {"kvs": ([pair.get(name) for pair in pairs], whole)}


def agree(path, body, ours, theirs):
    if ours == theirs:
        return True
    if "code" in ours and "code" in theirs:
        steps = len(ranges_of(path, body)) + len(list(steps_of(body, "request_put")))
        return (steps > 1 or {"lease", "ignore_value"} <= body.keys()) and allowed("Several faults")
    if path == "kv/range" and sorts_unlike_etcd(body) and allowed("Ties"):
        return without_ties(ours, body) == without_ties(theirs, body)
    return False


def prepare(path, body):
    """Change a request so that it avoids the listed differences; return False to leave it out."""
    for wanted in ranges_of(path, body):
        if path == "kv/txn" and wanted.get("revision", 0) < 0 and allowed("Negative revisions"):
            wanted["revision"] = 0
        if sorts_unlike_etcd(wanted):
            if wanted.get("sort_order", "NONE") == "NONE" and allowed("Sort without order"):
                wanted.pop("limit", None)
            if path == "kv/txn" and allowed("Ties"):
                wanted["sort_target"] = "KEY"
    return not (path == "kv/txn" and may_change_a_key_twice(body) and allowed("Duplicate keys"))


def over_grpc(client):
    def post(path, body):
        try:
            return client.post(path, body)
        except grpc.RpcError as error:
            return {"code": error.code().value[0], "message": error.details()}

    return post


def events_of(port, wanted, up_to):
    """Return the events of a watch up to a revision that has changed one of its keys."""
    events = []
    with port.lines("watch", {"create_request": wanted}) as lines:
        while not events or int(events[-1]["kv"]["mod_revision"]) < up_to:
            events += next(lines)["result"].get("events", [])
    return events


def compare_random_requests(etcd, seed, count):
    with (
        both(etcd) as ports,
        GrpcClient(ports[0].address) as one,
        GrpcClient(ports[1].address) as two,
    ):
        requests, compacted = Requests(random.Random(seed)), 1
        protocols = [(ports[0].post, ports[1].post), (over_grpc(one), over_grpc(two))]
        for number in range(count):
            path, body = requests.draw()
            if not prepare(path, body):
                continue
            ours, theirs = (comparable(post(path, body)) for post in protocols[number % 2])
            assert agree(path, body, ours, theirs), (
                number,
                path,
                *map(short, (body, ours, theirs)),
            )
            requests.revision = int(theirs.get("header") or requests.revision)
            if path == "kv/compaction" and "header" in theirs:
                compacted = body["revision"]
        last = [port.post("kv/put", {"key": b64("k/1")})["header"]["revision"] for port in ports]
        assert last[0] == last[1]
        for wanted in (
            {"range_end": b64("\0"), "prev_kv": True},
            {"key": b64("k/"), "range_end": b64("k/2"), "filters": ["NODELETE"]},
        ):
            wanted["start_revision"] = compacted + 1
            ours, theirs = (events_of(port, wanted, int(last[0])) for port in ports)
            assert by_revision(ours) == by_revision(theirs)


def by_revision(events):
    """Return events with those of each revision by key: etcd deletes a lease's keys in no order."""
    revisions = [int(event["kv"]["mod_revision"]) for event in events]
    assert revisions == sorted(revisions)
    return sorted(events, key=lambda event: (int(event["kv"]["mod_revision"]), event["kv"]["key"]))


def short(found):
    return re.sub(r"[\w/+]{200,}", lambda long: f"<{len(long[0])}>", json.dumps(found))


def test_random_requests_get_the_same_answers(etcd, request):
    compare_random_requests(etcd, request.config.getoption("--seed"), 700)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(5))
def test_many_random_requests_get_the_same_answers(etcd, seed):
    compare_random_requests(etcd, seed, 4000)


# --- large requests and odd ones --------------------------------------------------------------


def put(key, size=0):
    return {"request_put": {"key": b64(key), "value": b64(bytes(size))}}


def prefix(name):
    return {"key": b64(f"{name}/"), "range_end": b64(f"{name}0")}


def fill(ports, name, count, size=0):
    """Put the same keys into both stores; return the revision after that in each."""
    step = max(1, min(128, 900_000 // (size or 1)))
    for first in range(0, count, step):
        puts = [put(f"{name}/{n:05}", size) for n in range(first, min(count, first + step))]
        answers = [port.post("kv/txn", {"success": puts}) for port in ports]
    return [int(answer["header"]["revision"]) for answer in answers]


def test_large_values_and_ranges_get_the_same_answers(etcd):
    with both(etcd) as ports:
        fill(ports, "three", 3, 600_000)
        fill(ports, "pages", 400, 4000)
        revision, _ = fill(ports, "many", 1500)
        gets = [{"request_range": {"key": b64(f"three/{n:05}")}} for n in range(3)]
        wide = [{"request_range": prefix(name)} for name in ("pages", "many")]
        counted = [{"request_range": prefix("many") | {"limit": 1}}]
        old = [{"request_range": prefix("many") | {"revision": revision, "limit": 700}}]
        for path, body in (
            ("kv/txn", {"success": gets + wide + counted}),
            ("kv/txn", {"success": [put("mark"), *gets, *wide, *counted]}),
            ("kv/deleterange", prefix("pages") | {"prev_kv": True}),
            ("kv/deleterange", {"key": b64("many/00100"), "range_end": b64("many/00600")}),
            ("kv/txn", {"success": [put("many/00001", 5), *old]}),
            ("kv/range", prefix("pages") | {"revision": revision, "sort_order": "DESCEND"}),
            (
                "kv/range",
                prefix("many") | {"revision": revision, "min_mod_revision": 9, "limit": 3},
            ),
            ("kv/compaction", {"revision": revision}),
            ("kv/compaction", {"revision": revision}),
            ("kv/range", prefix("many") | {"revision": revision - 1}),
            ("kv/txn", {"success": [put("twice"), put("twice")]}),
        ):
            ours, theirs = (comparable(port.post(path, body)) for port in ports)
            assert short(ours) == short(theirs)
            assert ours == theirs


@pytest.mark.parametrize(
    "requests",
    [
        [{"create_request": {"key": b"b", "range_end": b"a"}}],
        [{"create_request": {"key": b"a", "watch_id": 7}}] * 2,
        [{"create_request": {"key": b"a"}}] * 2 + [{"cancel_request": {"watch_id": 1}}],
        [{"create_request": {"key": b"a", "progress_notify": True}}, {"progress_request": {}}],
    ],
)
def test_watches_are_made_and_ended_alike(servers, requests):
    answers = []
    for port in servers:
        with GrpcClient(port.address) as client, client.stream("watch") as stream:
            answers.append([])
            for request in requests:
                stream.send(**request)
                answers[-1].append(response := stream.next())
                response.ClearField("header")
    assert answers[0] == answers[1]


def status_of(port, path, body):
    with port.connect() as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body))
        return connection.getresponse().status


def test_errors_have_the_same_http_status(servers):
    verdicts(servers, "lease/grant", {"ID": 412, "TTL": 600})
    for path, body in (
        ("kv/put", {}),
        ("kv/range", {"key": b64("k"), "revision": 10**9}),
        ("lease/revoke", {"ID": 404}),
        ("election/leader", {"name": b64("nobody")}),
    ):
        ours, theirs = (status_of(port, path, body) for port in servers)
        assert ours == theirs, path
    exists = [status_of(port, "lease/grant", {"ID": 412, "TTL": 600}) for port in servers]
    assert exists == [400, 412 if is_3_4(servers[1]) else 400]


def test_probes_and_health_get_the_same_answers(servers):
    if is_3_4(servers[1]):
        pytest.skip("etcd 3.4 has no probes")
    for target in (
        *("/livez", "/livez?verbose", "/livez/serializable_read", "/readyz", "/readyz?verbose"),
        *("/readyz?verbose&exclude=data_corruption&exclude=other", "/readyz/linearizable_read"),
        *("/health", "/health?serializable=true", "/health?exclude=NOSPACE"),
    ):
        answers = [port.get(target) for port in servers]
        ours, theirs = ((status, sorted(text.splitlines())) for status, text in answers)
        assert ours == theirs, target
    answers = []
    for port in servers:
        with GrpcClient(
            port.address, default_compression_algorithm=grpc.Compression.Gzip
        ) as client:
            answers.append([client.call("kv/range", key=b"z" * 1000).count])
            for service in ("", "other"):
                answers[-1].append(over_grpc(client)("health", {"service": service}))
                with client.stream("health/watch") as stream:
                    stream.send(service=service)
                    answers[-1].append(stream.next())
    assert answers[0] == answers[1]


# --- the differences --------------------------------------------------------------------------


def verdicts(ports, path, body, **headers):
    """Return the code of raftd's answer and of etcd's; 0: success."""
    return tuple(port.post(path, body, **headers).get("code", 0) for port in ports)


def first_on_a_watch(port, *requests):
    with GrpcClient(port.address) as client, client.stream("watch") as stream:
        for request in requests:
            stream.send(**request)
        return stream.next()


@difference("Unknown fields")
def _(ports):
    assert verdicts(ports, "kv/range", {"key": b64("k"), "colour": 1}) == (3, 0)


@difference("Malformed requests")
def _(ports):
    ours, theirs = (port.post("kv/range", {"key": "!"}) for port in ports)
    assert (ours["code"], theirs["code"]) == (3, 3)
    assert ours["message"] == "key is not valid base64" != theirs["message"]
    assert verdicts(ports, "kv/range", {"key": b64("k"), "sort_order": 9}) == (3, 0)
    with pytest.raises(grpc.RpcError, match="INVALID_ARGUMENT"):
        first_on_a_watch(ports[0], {})
    assert first_on_a_watch(ports[1], {}, {"create_request": {"key": b"k"}}).created


@difference("Other paths")
def _(ports):
    assert [status_of(port, "other", {}) for port in ports] == [501, 404]


@difference("Web pages")
def _(ports):
    assert verdicts(ports, "kv/range", {"key": b64("k")}, Origin="https://example.org") == (7, 0)


@difference("Empty lists")
def _(ports):
    assert [port.post("kv/txn", {}).get("responses") for port in ports] == [[], None]
    if not is_3_4(ports[1]):
        assert [port.post("auth/status", {}).get("enabled") for port in ports] == [False, None]


@difference("Inner headers")
def _(ports):
    answers = [port.post("kv/txn", {"success": [{"request_txn": {}}]}) for port in ports]
    ours, theirs = (each["responses"][0]["response_txn"]["header"] for each in answers)
    assert (ours, theirs) == (answers[0]["header"], {})


@difference("Several faults")
def _(ports):
    future = {"request_range": {"key": b64("k"), "revision": 10**9}}
    no_lease = {"request_put": {"key": b64("k"), "lease": 12345}}
    assert verdicts(ports, "kv/txn", {"success": [future, no_lease]}) == (11, 5)


@difference("Duplicate keys")
def _(ports):
    assert verdicts(ports, "kv/txn", {"failure": [put("k"), put("k")]}) == (0, 3)
    to_the_end = {"request_delete_range": {"key": b64("zz"), "range_end": b64("\0")}}
    assert verdicts(ports, "kv/txn", {"success": [to_the_end, put("zzz")]}) == (3, 0)


@difference("Ties")
def _(ports):
    fill(ports, "ties", 40)
    ports[0].post("kv/put", {"key": b64("ties/00020")})
    found = ports[0].post("kv/range", prefix("ties") | {"sort_target": "VERSION", "sort_order": 2})
    order = [20, *range(20), *range(21, 40)]
    assert [pair["key"] for pair in found["kvs"]] == [b64(f"ties/{n:05}") for n in order]


@difference("Sort without order")
def _(ports):
    for key in "cba":
        verdicts(ports, "kv/put", {"key": b64(f"sort/{key}")})
    wanted = prefix("sort") | {"sort_target": "CREATE", "limit": 1}
    ours, theirs = (port.post("kv/range", wanted)["kvs"][0]["key"] for port in ports)
    assert (ours, theirs) == (b64("sort/c"), b64("sort/b"))


@difference("Negative revisions")
def _(ports):
    read = {"request_range": {"key": b64("k"), "revision": -5}}
    assert verdicts(ports, "kv/txn", {"success": [read]}) == (0, 11)
    assert verdicts(ports, "kv/compaction", {"revision": -5}) == (0, 11)


@difference("First compaction")
def _(ports):
    verdicts(ports, "kv/compaction", {"revision": 1})
    assert verdicts(ports, "kv/compaction", {"revision": 1}) == (0, 11)


@difference("Lease times")
def _(ports):
    assert [port.post("lease/grant", {"TTL": 1})["TTL"] for port in ports] == ["1", "2"]
    assert verdicts(ports, "lease/grant", {"TTL": 2 * 365 * 86400}) == (11, 0)


@difference("Lease ids")
def _(ports):
    assert verdicts(ports, "lease/grant", {"ID": -5, "TTL": 60}) == (3, 0)


@difference("Key size")
def _(ports):
    assert verdicts(ports, "kv/put", {"key": b64(b"k" * 20_000)}) == (3, 0)


@difference("Request size")
def _(ports):
    assert verdicts(ports, "kv/put", put("big", 1_500_000)["request_put"]) == (0, 0)
    assert verdicts(ports, "kv/put", put("big", 1_900_000)["request_put"]) == (0, 3)


@difference("Transaction length")
def _(ports):
    assert verdicts(ports, "kv/txn", {"success": [put(f"op/{n}") for n in range(200)]}) == (0, 3)


@difference("Keys of one command")
def _(ports):
    revisions = fill(ports, "wide", 10_001)
    answers = [port.post("kv/deleterange", prefix("wide")) for port in ports]
    assert [each["deleted"] for each in answers] == ["10001"] * 2
    after = [int(each["header"]["revision"]) for each in answers]
    assert after == [revisions[0] + 2, revisions[1] + 1]
    fill(ports, "wide", 10_001)
    assert verdicts(ports, "kv/txn", {"success": [{"request_delete_range": prefix("wide")}]}) == (
        3,
        0,
    )


@difference("Answer size")
def _(ports):
    fill(ports, "huge", 19, 900_000)
    with GrpcClient(ports[0].address) as ours, GrpcClient(ports[1].address) as theirs:
        wanted = {"key": b"huge/", "range_end": b"huge0"}
        pages = [client.call("kv/range", **wanted, limit=100) for client in (ours, theirs)]
        assert [(len(p.kvs), p.more, p.count) for p in pages] == [(18, True, 19), (19, False, 19)]
    assert ports[0].post("kv/range", prefix("huge"))["code"] == 8
    read = {"request_range": prefix("huge") | {"limit": 9}}
    assert ports[0].post("kv/txn", {"success": [put("not/put"), read]})["code"] == 8
    assert "kvs" not in ports[0].post("kv/range", {"key": b64("not/put")})


@difference("Previous values")
def _(ports):
    revisions = fill(ports, "gone", 5, 900_000)
    verdicts(ports, "kv/deleterange", prefix("gone"))
    wanted = prefix("gone") | {"keys_only": True}
    answers = [
        p.post("kv/range", wanted | {"revision": r}) for p, r in zip(ports, revisions, strict=True)
    ]
    assert [answer.get("code", 0) for answer in answers] == [11, 0]


@difference("Fragments")
def _(ports):
    revisions = fill(ports, "parts", 2, 700_000)
    flags = []
    for port, revision in zip(ports, revisions, strict=True):
        port.post("kv/deleterange", prefix("parts"))
        wanted = prefix("parts") | {"start_revision": revision + 1, "prev_kv": True}
        with port.lines("watch", {"create_request": wanted | {"fragment": True}}) as lines:
            flags.append([next(lines) for _ in range(2)][1]["result"].get("fragment", False))
    assert flags == [True, False]


@difference("Progress without watches")
def _(ports):
    progress = {"progress_request": {}}
    assert first_on_a_watch(ports[0], progress).watch_id == -1
    if not is_3_4(ports[1]):
        assert first_on_a_watch(ports[1], progress, {"create_request": {"key": b"k"}}).created


@difference("Errors of locks")
def _(ports):
    for path, body, code in (
        ("lock/lock", {"name": b64("k"), "lease": 12345}, 5),
        ("election/campaign", {"name": b64("k"), "lease": 12345}, 5),
        ("lock/unlock", {}, 3),
    ):
        ours, theirs = (port.post(path, body) for port in ports)
        assert (ours["code"], theirs["code"], ours["message"]) == (code, 2, theirs["message"])


@difference("Keys below a lock")
def _(ports):
    verdicts(ports, "kv/put", {"key": b64("vote/note")})
    assert verdicts(ports, "election/leader", {"name": b64("vote")}) == (2, 0)


@difference("Members")
def _(ports):
    members = [port.post("cluster/member/list", {})["members"][0] for port in ports]
    found = [(each["name"], each["peerURLs"][0].partition(":")[0]) for each in members]
    assert found == [("node-1", "raftd"), ("default", "http")]


@difference("Metrics")
def _(ports):
    ours, theirs = (set(re.findall(r"(?m)^([a-z]+)_", port.get("/metrics")[1])) for port in ports)
    assert ours == {"raftd", "process"}
    assert theirs >= {"etcd", "grpc", "process"}


@difference("Administration")
def _(ports):
    assert verdicts(ports, "maintenance/hash", {}) == (12, 0)
    assert verdicts(ports, "maintenance/defragment", {}) == (0, 0)


LARGE = ("Keys of one command", "Answer size", "Previous values", "Fragments")


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.long] * (name in LARGE)) for name in DIFFERENCES],
)
def test_a_listed_difference_exists(servers, name):
    DIFFERENCES[name](servers)


def test_the_manual_lists_exactly_these_differences():
    section = MANUAL.read_text().partition("## Differences from etcd")[2].partition("\n## ")[0]
    assert re.findall(r"^\| ([A-Z][\w ]+?) \|", section, re.MULTILINE)[1:] == list(DIFFERENCES)
