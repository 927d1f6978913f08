"""Refuses the commands that some member's code cannot apply, and tells health about it."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from raftd.consensus.forwarded import changing_error, lacks_error
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import CallbackClient, Client, over_limit
from raftd.duties.member_code import MemberCode
from raftd.state_machine.applier import Applier
from raftd.state_machine.catalog import Features, features_of
from raftd.state_machine.hosted import HostedMachine
from raftd.state_machine.registry import BUILT_IN
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, NAMED_MACHINES_VERSION
from raftwire.errors import AdminError, Code, encodable
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import Support

_REMEMBERED_SECONDS: Final = 60.0
"""How long health names a member whose code has made a node refuse a command."""

_TEXT_MAX: Final = 300

_CHECKED_FORWARDS_VERSION: Final = 4
"""A member that supports this cluster version lowers a call's version if its leader refuses it."""


VersionRefusal = Callable[[int, str], AdminError | None]
"""Returns the error for a feature that needs a cluster version; None if the cluster has it."""


class CommandChecks:
    """Checks commands against the members' features and the cluster version."""

    def __init__(
        self, node: RaftLoop, applier: Applier, code: MemberCode, version_refusal: VersionRefusal
    ) -> None:
        self._node = node
        self._applier = applier
        self._code = code
        self._version_refusal = version_refusal
        # By node: what it has lacked for a command or as a newcomer, its features then, and when.
        # The text is empty for a newcomer that lacks nothing.
        self._lacked: dict[int, tuple[str, Features | None, float]] = {}
        self._reported: dict[int, dict[int, str]] = {}  # The same, as each member has announced it.
        node.cluster.lacking_code = self.lacking_code
        node.cluster.is_code_unchecked = self.is_code_unchecked
        node.proposals.forwarded.may_misjudge = self._may_misjudge
        self._unconfirmed_bytes = 0
        self.install()

    @property
    def _version(self) -> int:
        return self._applier.settings.cluster_version

    def install(self) -> None:
        """Route proposals through `check`, but only for state machines that it could refuse."""
        applier = self._applier
        names = applier.hosted.keys() if self._version < CLUSTER_VERSION_MAX else self._code.own
        checked = {"" if name == applier.default.name else name for name in names}
        self._node.proposals.guard(
            applier.default.name, applier.hosted, checked, self.check, self._confirm_command
        )

    def _may_misjudge(self, peer_id: int) -> bool:
        """Return whether the leader must check a follower's commands for the default machine.

        The follower may have missed a rollback. It does know its own code, which is enough while
        all members have the same and no call waits for initial values.
        """
        name = self._applier.default.name
        if (
            name not in self._code.own
            or self._code.of(peer_id).supported < _CHECKED_FORWARDS_VERSION
        ):
            return False
        if len({each.get(name) for each in self._code.possible()}) > 1:
            return True
        # This comes first because finding the due command may compare all schemas.
        has_unstored = getattr(self._applier.default.machine, "_raftd_has_unstored", bool)
        return has_unstored() and self._code.due(name) is not None

    def propose(
        self, client: Client, command: bytes, key: str, seconds: float, name: str
    ) -> AdminError | None:
        """Propose a command of this process, and `confirm` a refusal."""
        refusal = self._node.propose(client, 0, command, key, seconds, name)
        return refusal and self._confirm_command(refusal, name, command, client, seconds)

    def check(self, name: str, command: bytes, *, is_current: bool = False) -> AdminError | None:
        """Return an error if some member could not apply a command; otherwise None.

        Health reports the refusal only if this node's state ``is_current``.
        """
        hosted = self._applier.named(name)
        if hosted is not self._applier.default and self._version < NAMED_MACHINES_VERSION:
            return self._version_refusal(NAMED_MACHINES_VERSION, f"the state machine {name!r}")
        known = {} if hosted.name in BUILT_IN else self._code.features()
        # A follower leaves these to its leader.
        records = self._code.unconfirmed() if known and self._node.is_leader else {}
        possible = (*known.values(), *records.values())
        members = [each.get(hosted.name, frozenset()) for each in possible]
        try:
            version = getattr(hosted.machine, "cluster_version_needed", lambda _: 1)(command)
            lacking = self._lacking(hosted, command, known) if known else {}
            if records and not lacking and (doubtful := self._lacking(hosted, command, records)):
                return _changing_error(doubtful)
            waits_for_start = getattr(hosted.machine, "_raftd_waits_for_start", None)
            if waits_for_start and not lacking and waits_for_start(command):
                return changing_error("the cluster is about to record the initial values")
            waits_for = getattr(hosted.machine, "_raftd_unrecorded", lambda *_: "")
            unrecorded = "" if lacking else waits_for(command, members)
            if unrecorded and not self._node.is_leader and self._code.unconfirmed():
                # Nobody proposes a command that is due only by a former process's connection.
                unrecorded = waits_for(command, None)
        except Exception:
            return None  # The command is malformed, which `apply` reports.
        if unrecorded and self._code.due(name) is not None:
            return changing_error(f"the cluster is about to record {unrecorded}")
        if not lacking:
            return self._version_refusal(version, "this command")
        return self._lacks_error(hosted, command, lacking, is_current)

    def _lacks_error(
        self, hosted: HostedMachine, command: bytes, lacking: dict[int, str], is_current: bool
    ) -> AdminError:
        """Return the refusal of a command that the ``lacking`` members cannot apply."""
        known, always = self._code.features(), {}
        with suppress(Exception):  # A hook of the program; the command stays refused.
            always = self._lacking(hosted, command, known, in_every_version=True)
        lacking = always or lacking
        records = {k: each for k, each in self._code.unconfirmed().items() if k in lacking}
        if len(records) == len(lacking):
            with suppress(Exception):
                if not self._lacking(hosted, command, records, in_every_version=bool(always)):
                    return _changing_error(lacking)
        lacking = {k: encodable(str(what)) for k, what in lacking.items()}
        blocks_caller = getattr(hosted.machine, "_raftd_blocks_caller", None)
        for node_id, what in lacking.items() if is_current else ():
            features = known.get(node_id, {}).get(hosted.name, frozenset())
            if blocks_caller is None or (always and blocks_caller(command, features)):
                self._lacked[node_id] = what[:_TEXT_MAX], known[node_id], self._node.loop.time()
        return lacks_error(lacking, in_every_version=bool(always))

    def _lacking(
        self,
        hosted: HostedMachine,
        command: bytes,
        known: dict[int, Features],
        *,
        in_every_version: bool = False,
    ) -> dict[int, str]:
        """Return the members whose code cannot apply a command, each with what it lacks.

        Args:
            in_every_version: Only those that cannot apply an object's call in an earlier version.
        """
        hook = "_raftd_lacks_in_every_version" if in_every_version else "lacks"
        if in_every_version and not hasattr(hosted.machine, hook):
            return {}
        lacks = getattr(hosted.machine, hook, lambda command, features: "")
        lacks_by_features: dict[frozenset[str] | None, str] = {
            None: f"the state machine {hosted.name!r}"
        }
        found = {}
        for node_id, machines in known.items():
            features = machines.get(hosted.name)
            if features not in lacks_by_features:
                lacks_by_features[features] = lacks(command, features)
            if lacks_by_features[features]:
                found[node_id] = lacks_by_features[features]
        if found and (own := getattr(hosted.machine, "_raftd_unreadable", lambda _: "")(command)):
            return {self._node.id: own}  # It cannot tell whether the others could read the command.
        return found

    def confirm(
        self,
        refusal: AdminError,
        check_again: Callable[[], AdminError | None],
        client: Client,
        request_id: int,
        seconds: float,
        size: int = 0,
    ) -> AdminError | None:
        """Give ``client`` a refusal of `check` after a linearizable read; return any other one.

        An entry that this node has missed may hold the command's collection, schema or idempotency
        key, or the upgrade of a member. A command that passes then is not proposed, because later
        ones may have overtaken it.

        Args:
            size: The bytes that ``check_again`` keeps in memory meanwhile.
        """
        if refusal.code != Code.UNSUPPORTED:
            return refusal
        if refusal.details.get("reason") == "state_machine":
            return refusal  # No entry changes what this node hosts.
        node, held = self._node, self._unconfirmed_bytes
        if held and held + size > (most := node.config.max_pending_bytes):
            words = f"{held} bytes of proposals wait for a leader"
            return over_limit("max_pending_bytes", held, most, words)

        def answer(result: int | AdminError) -> None:
            self._unconfirmed_bytes -= size
            if not isinstance(result, AdminError):
                error = check_again() or try_again(
                    f"node {node.id} has only now learned that the cluster supports this request"
                )
            elif result.code == Code.TIMEOUT:  # Its text is about a read.
                error = node.cluster.expired_error(seconds, node.loop.time())
            else:
                error = result
            client.request_failed(request_id, error)

        if (refused := node.read(CallbackClient(answer), 0, None, seconds)) is None:
            self._unconfirmed_bytes += size
        return refused

    def _confirm_command(
        self, refusal: AdminError, name: str, command: bytes, client: Client, seconds: float
    ) -> AdminError | None:
        again = partial(self.check, name, command, is_current=True)
        return self.confirm(refusal, again, client, 0, seconds, len(command))

    # --- for health -----------------------------------------------------------------------------

    def reported(self, peer_id: int, lacking: Mapping[int, str]) -> None:
        """Note a peer's `recently_lacked`."""
        if lacking:
            self._reported[peer_id] = {k: what[:_TEXT_MAX] for k, what in lacking.items()}
        else:
            self._reported.pop(peer_id, None)

    def waits(self, node_id: int, support: Support) -> None:
        """Note which commands would be refused if a node that waits became a member."""
        if node_id in self._node.raft.prs.ids():
            return
        self._lacked.pop(node_id, None)
        if len(self._lacked) >= MEMBERS_MAX:
            return
        theirs, members = features_of(support.machines), self._code.features().values()
        what = ""
        for name in self._code.own:
            common = [each[name] for each in members if name in each]
            if len(common) == len(members) and (what := self._shortfall(name, common, theirs)):
                break
        self._lacked[node_id] = what[:_TEXT_MAX], None, self._node.loop.time()

    def is_code_unchecked(self, node_id: int) -> bool:
        """Return whether a newcomer may lack something that `lacking_code` does not name."""
        return bool(self._code.own) and node_id not in self._lacked

    def _shortfall(self, name: str, members: list[frozenset[str]], theirs: Features) -> str:
        if name not in theirs:
            return f"the state machine {name!r}"
        shortfall = getattr(self._applier.named(name).machine, "_raftd_shortfall", None)
        if shortfall is not None:
            with suppress(ValueError, TypeError):  # Any node can announce anything.
                return str(shortfall(members, theirs[name]))
        missing = frozenset.intersection(*members) - theirs[name]
        return f"the feature {min(missing)!r} of {name!r}" if missing else ""

    def lacking_code(self) -> dict[int, str]:
        """Return the nodes whose code makes the cluster refuse commands, each with what it lacks.

        Members that merely differ are not among them: that is the course of every upgrade.
        """
        found = {k: what for each in self._reported.values() for k, what in each.items()}
        known = self._code.features() if self._applier.catalog.machines else {}
        for name in sorted(self._applier.catalog.machines.keys() - BUILT_IN):
            if any(name in features for features in known.values()):
                lacking = (k for k, features in known.items() if name not in features)
                found |= dict.fromkeys(lacking, f"the state machine {name!r}")
        return found | self.recently_lacked()

    def recently_lacked(self) -> dict[int, str]:
        """Return what each node has lacked for a recent command here, or as a newcomer."""
        if self._lacked:
            known, oldest = self._code.features(), self._node.loop.time() - _REMEMBERED_SECONDS
            self._lacked = {
                node_id: (what, features, at)
                for node_id, (what, features, at) in self._lacked.items()
                if at > oldest and features == known.get(node_id)
            }
        return {node_id: what for node_id, (what, _, _) in self._lacked.items() if what}


def _changing_error(lacking: dict[int, str]) -> AdminError:
    return changing_error(f"the code of node {min(lacking)} is changing")


def try_again(text: str) -> AdminError:
    """Return the refusal of a request that the cluster may support in a moment."""
    return AdminError(Code.UNSUPPORTED, text, hint="try again", retryable=True)
