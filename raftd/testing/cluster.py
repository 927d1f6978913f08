"""A cluster of real nodes in one process, whose members can be killed and cut off."""

import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, Generic, Self, TypeVar, Unpack

from raftd.embed import BlockingNode, NodeOptions
from raftd.embed.machines import Machine
from raftd.member import Member
from raftd.objects.state.link import CALL_TIMEOUT
from raftwire._transport._attempts import checked_timeout
from raftwire._transport._ports import ReservedPort
from raftwire.errors import AdminError

M = TypeVar("M", bound=Machine)
T = TypeVar("T")

WAIT_SECONDS: Final = 60.0
"""How long a method of `Cluster` waits for its condition, by default."""

_POLL_SECONDS: Final = 0.01

Objects = Mapping[str, Callable[[], Machine]]


class Cluster(Generic[M]):
    """A cluster for tests: `raftd.BlockingNode` members on free ports, with temporary data.

    ::

        with raftd.testing.Cluster(objects={"account": Account}) as cluster:
            cluster.object(1, "account").deposit(10)
            cluster.kill(1)
            assert cluster.object(2, "account").withdraw(3) == 7

    Each start of a member makes its objects anew. The members have the ids 1 to ``size``, and
    elect quickly unless the options say otherwise.

    Args:
        objects: A factory for each of the node's ``objects``: usually its class.
        state_machine: A factory for the node's ``state_machine``, or the name of an installed one.
            ``cluster[id]`` is the one that it has made for a member.
        size: The number of members.
        call_timeout, options: As `raftd.Node`, for every member.

    Attributes:
        peers: The address of each member, once the cluster is started.
    """

    def __init__(
        self,
        state_machine: Callable[[], M] | str = "log",
        size: int = 3,
        *,
        objects: Objects | None = None,
        call_timeout: float = CALL_TIMEOUT,
        **options: Unpack[NodeOptions],
    ) -> None:
        if size < 1:
            raise ValueError(f"a cluster has at least one member, not {size}")
        for factory in (state_machine, *(objects or {}).values()):
            if not callable(factory) and not isinstance(factory, str):
                raise TypeError(f"each member needs its own object: pass the class of {factory!r}")
        if not options.keys() & {"heartbeat", "election_timeout"}:
            options = {**options, "heartbeat": 0.03, "election_timeout": 0.3}
        self.peers: dict[int, str] = {}
        ids = range(1, size + 1)
        self._code: dict[int, tuple[Callable[[], Any] | str, Objects]]
        self._code = dict.fromkeys(ids, (state_machine, objects or {}))
        self._options = dict.fromkeys(ids, options)
        self._call_timeout = call_timeout
        self._nodes: dict[int, BlockingNode] = {}
        self._machines: dict[int, dict[str, Any]] = {}
        self._group_of = dict.fromkeys(ids, 0)
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start all members, and wait until they are ready."""
        if self.peers:
            raise RuntimeError("the cluster runs already; restart(id) starts one member")
        try:
            # Not pytest's tmp_path, which may be too long for a socket.
            directory = tempfile.TemporaryDirectory(prefix="raftd-")
            self._directory = Path(self._cleanup.enter_context(directory))
            for id in self._code:
                port = ReservedPort()
                self._cleanup.callback(port.release)
                self.peers[id] = port.address
            for id in self._code:
                self._cleanup.callback(self.kill, id)
                self.restart(id)
            self.sync()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Stop all members, and remove their data."""
        self._cleanup.close()
        self.peers = {}

    # --- members ------------------------------------------------------------------------------

    @property
    def running(self) -> list[int]:
        """The ids of the members that run: not stopped, killed or failed."""
        return sorted(id for id, node in self._nodes.items() if node.failure is None)

    def node(self, id: int) -> BlockingNode:
        """Return the node of a member; LookupError if it is stopped."""
        if self._known(id) not in self._nodes:
            raise LookupError(f"member {id} does not run; restart({id}) starts it")
        return self._nodes[id]

    def __getitem__(self, id: int) -> M:
        found: M = self.object(id, "")
        return found

    def object(self, id: int, name: str) -> Any:
        """Return one of the ``objects`` of a member."""
        self.node(id)
        return self._machines[id][name]

    def socket(self, id: int) -> Path:
        """Return the admin socket of a member, for `raftd.ObjectClient`, raftwire and raftctl."""
        return self._directory / f"{self._known(id)}.sock"

    def _known(self, id: int) -> int:
        if id not in self.peers:
            raise LookupError(f"there is no member {id!r}; the cluster has {list(self.peers)}")
        return id

    # --- faults -------------------------------------------------------------------------------

    def kill(self, id: int) -> None:
        """End a member as ``kill -9`` would: it hands nothing over and saves nothing."""
        if (node := self._nodes.pop(self._known(id), None)) is not None:
            node._stop(node._node._crash)

    def stop(self, id: int) -> None:
        """Shut a member down gracefully."""
        if (node := self._nodes.pop(self._known(id), None)) is not None:
            node.close()

    def restart(
        self,
        id: int,
        state_machine: Callable[[], Machine] | None = None,
        *,
        objects: Objects | None = None,
        **options: Unpack[NodeOptions],
    ) -> None:
        """Start a member on its data; one that runs is stopped first. `sync` waits for it.

        Args:
            state_machine, objects, options: Replace the member's code or options, as in an upgrade.
        """
        self.stop(id)
        code = self._code[id]
        code = self._code[id] = state_machine or code[0], code[1] if objects is None else objects
        self._options[id] = {**self._options[id], **options}
        default = code[0] if isinstance(code[0], str) else code[0]()
        named = {name: make() for name, make in code[1].items()}
        node = BlockingNode(
            id,
            self.peers,
            data_dir=self._directory / str(id),
            state_machine=default,
            objects=named,
            admin_socket=self.socket(id),
            call_timeout=self._call_timeout,
            **self._options[id],
        )
        node._node._on_open = self._cut_off
        node.start()
        self._nodes[id], self._machines[id] = node, {"": default, **named}

    def partition(self, *groups: int | Iterable[int]) -> None:
        """Let members talk only within their group; those not named form one more.

        ``partition(1)`` cuts off member 1, ``partition([1, 2], [3, 4])`` makes up to three groups.
        It replaces an earlier partition, and lasts through restarts.
        """
        group_of = dict.fromkeys(self.peers, 0)
        for number, group in enumerate(groups, 1):
            for id in [group] if isinstance(group, int) else group:
                if group_of[self._known(id)]:
                    raise ValueError(f"member {id} is in two groups")
                group_of[id] = number
        self._group_of = group_of
        for id in self.running:
            self._nodes[id].wait_for(lambda node: self._cut_off(node._running()))

    def heal(self) -> None:
        """End the partition."""
        self.partition()

    def _cut_off(self, member: Member) -> bool:
        own = self._group_of[member.consensus.id]
        others = frozenset(id for id, group in self._group_of.items() if group != own)
        member.peers.inbound.block(others)
        return True

    # --- waiting ------------------------------------------------------------------------------

    def leader(self, *, timeout: float = WAIT_SECONDS) -> int:
        """Return the id of the leader, once a majority has confirmed one; else TimeoutError."""

        def confirmed() -> int:
            for id in self.running:
                try:
                    if self._nodes[id].is_leader:
                        self._nodes[id].read_barrier(timeout=min(timeout, 1.0))
                        return id if self._nodes[id].is_leader else 0
                except AdminError:
                    continue
            return 0

        try:
            return self.wait_for(confirmed, timeout=timeout)
        except TimeoutError:
            raise TimeoutError(f"no leader in {timeout:g} s; running: {self.running}") from None

    def sync(self, *ids: int, timeout: float = WAIT_SECONDS) -> None:
        """Wait until members have applied every acknowledged call; by default all not stopped.

        Raises:
            TimeoutError: One is cut off, or there is no majority.
            Exception: The failure of a member.
        """
        for id in ids or sorted(self._nodes):
            self.node(id).ready(timeout=timeout)

    def wait_for(self, condition: Callable[[], T], *, timeout: float = WAIT_SECONDS) -> T:
        """Return the first true result of ``condition``; else TimeoutError."""
        deadline = time.monotonic() + checked_timeout(timeout, ValueError)
        while not (found := condition()):
            if time.monotonic() > deadline:
                raise TimeoutError(f"the condition was not true within {timeout:g} s")
            time.sleep(_POLL_SECONDS)
        return found
