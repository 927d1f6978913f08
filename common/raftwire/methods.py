"""The requests as methods: one table, from which both clients take theirs.

In ``Client`` such a method returns the result, in ``AsyncClient`` an awaitable of it; a stream is
an iterator in the one and an asynchronous iterator in the other. Type checkers know which, and
``help()`` shows the arguments as for any method.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Mapping
from types import MethodType
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Self, TypeVar, Unpack, overload

from raftwire import admin
from raftwire.admin import Call, MemberOptions, Stream, Whole
from raftwire.proto.admin_pb2 import MemberChangeReply, SnapshotInfo, WatchReply
from raftwire.streams import Answers, AsyncItems, Events, Items, LogEntries, LogPages, Snapshot

if TYPE_CHECKING:
    from inspect import Signature


P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class Blocking:
    """Sends requests and waits for the answers: a client, or something that has one."""

    def __init__(self, client: Blocking) -> None:
        self._client = client

    def call(self, call: Call[T] | Whole[T], timeout: float | None = None) -> T:
        """Send a request and return its result."""
        return self._client.call(call, timeout)

    def read(self, stream: Stream[T]) -> Items[T]:
        """Return an iterator of what a stream holds."""
        return self._client.read(stream)


class Asyncio:
    """The same from an event loop."""

    def __init__(self, client: Asyncio) -> None:
        self._client = client

    def call(
        self, call: Call[T] | Whole[T], timeout: float | None = None
    ) -> Coroutine[Any, Any, T]:
        """Send a request and return its result."""
        return self._client.call(call, timeout)

    def read(self, stream: Stream[T]) -> AsyncItems[T]:
        """Return an iterator of what a stream holds."""
        return self._client.read(stream)


class _Method(Generic[P]):
    """A method made of a function that builds a request."""

    def __init__(self, build: Callable[P, Any]) -> None:
        self._build = build
        self.__doc__ = build.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self.__name__ = name
        self.__qualname__ = f"{owner.__qualname__}.{name}"
        self.__module__ = owner.__module__

    @property
    def __signature__(self) -> Signature:
        """For ``help()`` and ``inspect.signature()``."""
        from inspect import Parameter, Signature, signature

        own = Parameter("self", Parameter.POSITIONAL_OR_KEYWORD)
        return Signature([own, *signature(self._build).parameters.values()])


class Method(_Method[P], Generic[P, T]):
    """A request with one result."""

    def __init__(self, build: Callable[P, Call[T] | Whole[T]]) -> None:
        super().__init__(build)

    @overload
    def __get__(self, client: None, owner: type) -> Self: ...
    @overload
    def __get__(self, client: Blocking, owner: type) -> Callable[P, T]: ...
    @overload
    def __get__(self, client: Asyncio, owner: type) -> Callable[P, Coroutine[Any, Any, T]]: ...
    def __get__(self, client: Any, owner: type) -> Any:
        return self if client is None else MethodType(self, client)

    def __call__(self, client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Have a client send the request."""
        return client.call(self._build(*args, **kwargs))


class StreamMethod(_Method[P], Generic[P, T]):
    """A request whose results are iterated over."""

    def __init__(
        self, build: Callable[P, Call[R]], stream: Callable[[Call[R]], Stream[T]], doc: str = ""
    ) -> None:
        super().__init__(build)
        self.__doc__ = doc or build.__doc__
        self._stream: Callable[[Any], Stream[T]] = stream

    @overload
    def __get__(self, client: None, owner: type) -> Self: ...
    @overload
    def __get__(self, client: Blocking, owner: type) -> Callable[P, Items[T]]: ...
    @overload
    def __get__(self, client: Asyncio, owner: type) -> Callable[P, AsyncItems[T]]: ...
    def __get__(self, client: Any, owner: type) -> Any:
        return self if client is None else MethodType(self, client)

    def __call__(self, client: Any, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Have a client read the stream."""
        return client.read(self._stream(self._build(*args, **kwargs)))


def _metrics(*, timeout: float | None = None) -> Call[str]:
    """Return the metrics in Prometheus' text format."""
    return admin.metrics(timeout=timeout).returning(lambda reply: reply.text)


def _snapshot_save(
    write: Callable[[bytes], object], *, timeout: float | None = None
) -> Whole[SnapshotInfo]:
    """Read a new snapshot; verify each piece and the whole.

    Args:
        write: Takes the pieces, in order. What it got is good only once this method has returned.
        timeout: How long to wait for each piece, seconds.

    Raises:
        AdminError: CORRUPT: a checksum does not match, or a piece is missing.
    """
    return Snapshot(admin.snapshot_save(timeout=timeout), write)


def _begin(
    voters: Collection[int],
    learners: Collection[int] | None = None,
    *,
    addrs: Mapping[int, str] | None = None,
    auto_finalize: bool = False,
    **options: Unpack[MemberOptions],
) -> Call[MemberChangeReply]:
    """Enter the joint state towards a target, as ``member_change`` takes it.

    The cluster stays in it unless ``auto_finalize``.
    """
    return admin.member_change(
        "begin",
        voters=voters,
        learners=learners,
        addrs=addrs,
        auto_finalize=auto_finalize,
        **options,
    )


def _change(
    voters: Collection[int],
    learners: Collection[int] | None = None,
    *,
    addrs: Mapping[int, str] | None = None,
    **options: Unpack[MemberOptions],
) -> Call[MemberChangeReply]:
    """Change to other voters and learners in one joint change.

    New voters catch up as learners first. Members that are in neither list leave permanently;
    without ``learners``, the learners that are not to vote stay.
    """
    return admin.member_change("change", voters=voters, learners=learners, addrs=addrs, **options)


def _finalize(**options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Leave the joint state for the new configuration."""
    return admin.member_change("finalize", **options)


def _abort(*, campaign: bool = False, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Leave the joint state for the old configuration.

    With ``campaign`` this node stands for election under the old majority alone: for when the new
    one is gone and no leader can be elected.
    """
    return admin.member_change("abort", campaign=campaign, **options)


def _add(member: int, addr: str, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Add a learner that becomes a voter once it has caught up; ``wait`` waits for that."""
    return admin.member_change("add", member=member, addr=addr, **options)


def _add_learner(
    member: int, addr: str, **options: Unpack[MemberOptions]
) -> Call[MemberChangeReply]:
    """Add a learner that stays one."""
    return admin.member_change("add_learner", member=member, addr=addr, **options)


def _add_voter(member: int, addr: str, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Add a voter; it catches up as a learner first, unless ``unsafe``."""
    return admin.member_change("add_voter", member=member, addr=addr, **options)


def _promote(member: int, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Make a learner a voter."""
    return admin.member_change("promote", member=member, **options)


def _demote(member: int, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Make a voter a learner."""
    return admin.member_change("demote", member=member, **options)


def _remove(member: int, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Remove a member permanently: its id cannot be used again."""
    return admin.member_change("remove", member=member, **options)


def _replace(
    member: int, new_member: int, addr: str, **options: Unpack[MemberOptions]
) -> Call[MemberChangeReply]:
    """Replace a member by a new node in one joint change, once that has caught up."""
    return admin.member_change(
        "replace", member=member, new_member=new_member, addr=addr, **options
    )


def _set_addr(member: int, addr: str, *, timeout: float | None = None) -> Call[MemberChangeReply]:
    """Change the replicated address of a member."""
    return admin.member_change("set_addr", member=member, addr=addr, timeout=timeout)


class Requests:
    """What can be asked of a node."""

    # Data.
    propose = Method(admin.propose)
    query = Method(admin.query)
    read_index = Method(admin.read_index)
    outcome = Method(admin.outcome)
    log_read = StreamMethod(admin.log_read, LogEntries)
    log_pages = StreamMethod(
        admin.log_read,
        LogPages,
        "Yield what ``log_read`` yields, a page at a time, with the bounds of the log.",
    )
    log_stat = Method(admin.log_stat)
    watch = StreamMethod(admin.watch, Answers[WatchReply])
    leases = Method(admin.leases)
    # The state of nodes and cluster.
    hello = Method(admin.hello)
    status = Method(admin.status)
    progress = Method(admin.progress)
    health = Method(admin.health)
    wait = Method(admin.wait_for)
    events = StreamMethod(admin.events, Events)
    metrics = Method(_metrics)
    verify = Method(admin.verify)
    # Membership and leadership.
    member_list = Method(admin.member_list)
    member_status = Method(admin.member_status)
    member_begin = Method(_begin)
    member_change = Method(_change)
    member_finalize = Method(_finalize)
    member_abort = Method(_abort)
    member_add = Method(_add)
    member_add_learner = Method(_add_learner)
    member_add_voter = Method(_add_voter)
    member_promote = Method(_promote)
    member_demote = Method(_demote)
    member_remove = Method(_remove)
    member_replace = Method(_replace)
    member_set_addr = Method(_set_addr)
    campaign = Method(admin.campaign)
    transfer_leader = Method(admin.transfer_leader)
    # Snapshots and the process.
    snapshot_create = Method(admin.snapshot_create)
    snapshot_list = Method(admin.snapshot_list)
    snapshot_save = Method(_snapshot_save)
    compact = Method(admin.compact)
    loglevel = Method(admin.loglevel)
    config = Method(admin.config)
    reload = Method(admin.reload)
