"""The requests as methods: one table, from which both clients take theirs.

In ``Client`` such a method returns the result, in ``AsyncClient`` an awaitable; a stream is an
iterator in the first and an asynchronous iterator in the second. Type checkers see the right type,
and ``help()`` shows the arguments as for any method.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Coroutine, Mapping
from types import FunctionType, MethodType, UnionType
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    ParamSpec,
    TypeVar,
    Union,
    Unpack,
    get_args,
    get_origin,
    get_type_hints,
    overload,
)

from raftwire import admin
from raftwire._old_names import module_getattr
from raftwire.admin import Aggregate, Call, MemberOptions, Steps, Stream
from raftwire.proto.admin_pb2 import (
    Event,
    LogEntry,
    LogReadReply,
    MemberChangeReply,
    SnapshotInfo,
    WatchReply,
)
from raftwire.streams import Answers, AsyncItems, Events, Items, LogEntries, LogPages, Snapshot

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")


class BlockingCaller:
    """Base of blocking clients, and of objects that send their requests through one."""

    def __init__(self, client: BlockingCaller) -> None:
        self._client = client

    def call(self, call: Call[T] | Aggregate[T] | Steps[T], timeout: float | None = None) -> T:
        """Send a request and return its result."""
        return self._client.call(call, timeout)

    def read(self, stream: Stream[T]) -> Items[T]:
        """Return an iterator over the items of a stream."""
        return self._client.read(stream)


class AsyncCaller:
    """Base of asyncio clients, and of objects that send their requests through one."""

    def __init__(self, client: AsyncCaller) -> None:
        self._client = client

    def call(
        self, call: Call[T] | Aggregate[T] | Steps[T], timeout: float | None = None
    ) -> Coroutine[Any, Any, T]:
        """Send a request and return its result."""
        return self._client.call(call, timeout)

    def read(self, stream: Stream[T]) -> AsyncItems[T]:
        """Return an iterator over the items of a stream."""
        return self._client.read(stream)


class _Method(Generic[P]):
    """A method made of a function that builds a request.

    At its first use it becomes an ordinary function for each kind of client, so that ``inspect``,
    ``typing`` and ``unittest.mock`` see what they expect.
    """

    def __init__(self, build: Callable[P, Any]) -> None:
        self._build = build
        self._functions: dict[bool, Callable[..., Any]] = {}
        self.__doc__ = build.__doc__

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name
        if self._build.__name__.startswith("_"):
            self._build.__qualname__ = name  # Shown in a TypeError about its arguments.

    def __get__(self, client: Any, owner: Any) -> Any:
        is_async = issubclass(owner, AsyncCaller)
        function = self._functions.get(is_async)
        if function is None:
            function = self._functions[is_async] = self._describe(owner, is_async)
        return function if client is None else MethodType(function, client)

    def _describe(self, owner: type, is_async: bool) -> Callable[..., Any]:
        from inspect import Parameter, signature

        hints = get_type_hints(self._build)
        function, hints["return"] = self._define(hints["return"], is_async)
        assert isinstance(function, FunctionType)
        function.__name__, function.__qualname__ = self._name, f"{owner.__name__}.{self._name}"
        function.__module__, function.__doc__ = owner.__module__, self.__doc__
        function.__annotations__ = hints
        built = signature(self._build)
        own = Parameter("self", Parameter.POSITIONAL_OR_KEYWORD)
        function.__dict__["__signature__"] = built.replace(
            parameters=[own, *built.parameters.values()], return_annotation=hints["return"]
        )
        return function

    def _define(self, built: Any, is_async: bool) -> tuple[Callable[..., Any], Any]:
        """Return the function and its return type; ``built`` is the type of the request."""
        raise NotImplementedError


class Method(_Method[P], Generic[P, T]):
    """A request with one result."""

    def __init__(self, build: Callable[P, Call[T] | Aggregate[T] | Steps[T]]) -> None:
        super().__init__(build)

    if TYPE_CHECKING:

        @overload
        def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
        @overload
        def __get__(self, client: BlockingCaller, owner: type) -> Callable[P, T]: ...
        @overload
        def __get__(
            self, client: AsyncCaller, owner: type
        ) -> Callable[P, Coroutine[Any, Any, T]]: ...
        def __get__(self, client: Any, owner: Any) -> Any: ...

    def _define(self, built: Any, is_async: bool) -> tuple[Callable[..., Any], Any]:
        build: Callable[..., Any] = self._build

        def blocking(self: BlockingCaller, /, *args: Any, **kwargs: Any) -> Any:
            return self.call(build(*args, **kwargs))

        async def coroutine(self: AsyncCaller, /, *args: Any, **kwargs: Any) -> Any:
            return await self.call(build(*args, **kwargs))

        # In Call[T], Steps[T] and their union, the last type argument is the result.
        one = get_args(built)[0] if get_origin(built) in (Union, UnionType) else built
        return coroutine if is_async else blocking, get_args(one)[-1]


class StreamMethod(_Method[P], Generic[P, T]):
    """A request whose results are iterated over.

    Args:
        build: Converts the method's arguments to the first request.
        stream: Converts the result of ``build`` to a stream.
        item: The type of the items.
        doc: Replaces the docstring of ``build``.
    """

    def __init__(
        self, build: Callable[P, R], stream: Callable[[R], Stream[T]], item: type[T], doc: str = ""
    ) -> None:
        super().__init__(build)
        self.__doc__ = doc or build.__doc__
        self._stream: Callable[[Any], Stream[T]] = stream
        self._item = item

    if TYPE_CHECKING:

        @overload
        def __get__(self, client: None, owner: type) -> Callable[..., Any]: ...
        @overload
        def __get__(self, client: BlockingCaller, owner: type) -> Callable[P, Items[T]]: ...
        @overload
        def __get__(self, client: AsyncCaller, owner: type) -> Callable[P, AsyncItems[T]]: ...
        def __get__(self, client: Any, owner: Any) -> Any: ...

    def _define(self, built: Any, is_async: bool) -> tuple[Callable[..., Any], Any]:
        build: Callable[..., Any] = self._build
        stream = self._stream

        def method(self: BlockingCaller | AsyncCaller, /, *args: Any, **kwargs: Any) -> Any:
            return self.read(stream(build(*args, **kwargs)))

        items: Any = AsyncItems if is_async else Items
        return method, items[self._item]


def _metrics(*, timeout: float | None = None) -> Call[str]:
    """Return the metrics in Prometheus' text format."""
    return admin.metrics(timeout=timeout).returning(lambda reply: reply.text)


def _snapshot_save(
    write: Callable[[bytes], object],
    *,
    allow_stale: bool = False,
    force: bool = False,
    timeout: float | None = None,
) -> Steps[SnapshotInfo]:
    """Read a new snapshot that has every acknowledged write, and verify its checksums.

    Args:
        write: Called with each chunk, in order. The data is valid only once this method has
            returned.
        allow_stale: Take the node's state as it is, even without a quorum.
        force: Take it even from a node that is outvoted; the result then has ``outvoted``.
        timeout: Seconds to wait for each chunk.

    Raises:
        AdminError: CORRUPT: a checksum does not match, or a chunk is missing. PRECONDITION: the
            snapshot lacks acknowledged writes.
    """
    acknowledged = 0
    if not (allow_stale or force):
        # A daemon of protocol 1 does not check this by itself.
        seconds = None if timeout is None else min(timeout, 10.0)
        acknowledged = (yield admin.read_index(timeout=seconds)).index
    call = admin.snapshot_save(allow_stale=allow_stale, force=force, timeout=timeout)
    info: SnapshotInfo = yield Snapshot(call, write, acknowledged)
    return info


def _begin(
    voters: Collection[int],
    learners: Collection[int] | None = None,
    *,
    addrs: Mapping[int, str] | None = None,
    auto_finalize: bool = False,
    **options: Unpack[MemberOptions],
) -> Call[MemberChangeReply]:
    """Enter a joint configuration; the target is given as for ``member_change``.

    The cluster stays in it until ``member_finalize`` or ``member_abort``, unless ``auto_finalize``
    is set.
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

    New voters catch up as learners first. Members that are in neither list leave permanently.
    Without ``learners``, the learners that do not become voters stay.
    """
    return admin.member_change("change", voters=voters, learners=learners, addrs=addrs, **options)


def _finalize(**options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Leave the joint configuration for the new one."""
    return admin.member_change("finalize", **options)


def _abort(*, campaign: bool = False, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Leave the joint configuration for the old one.

    With ``campaign`` this node stands for election under the old majority alone. Use that when the
    new majority is lost and no leader can be elected.
    """
    return admin.member_change("abort", campaign=campaign, **options)


def _add(member: int, addr: str, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Add a learner that becomes a voter once it has caught up; ``wait`` waits for that."""
    return admin.member_change("add", member=member, addr=addr, **options)


def _add_learner(
    member: int, addr: str, **options: Unpack[MemberOptions]
) -> Call[MemberChangeReply]:
    """Add a learner that is not promoted automatically."""
    return admin.member_change("add_learner", member=member, addr=addr, **options)


def _add_voter(member: int, addr: str, **options: Unpack[MemberOptions]) -> Call[MemberChangeReply]:
    """Add a voter; it catches up as a learner first, unless ``force``."""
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
    """Replace a member by a new node in one joint change, once the new node has caught up."""
    return admin.member_change(
        "replace", member=member, new_member=new_member, addr=addr, **options
    )


def _set_addr(
    member: int, addr: str, *, force: bool = False, timeout: float | None = None
) -> Call[MemberChangeReply]:
    """Change the replicated address of a member. It must answer there, unless ``force`` is set."""
    return admin.member_change("set_addr", member=member, addr=addr, force=force, timeout=timeout)


class AdminMethods:
    """The requests of the admin protocol, as methods."""

    # Data.
    propose = Method(admin.propose)
    query = Method(admin.query)
    read_index = Method(admin.read_index)
    outcome = Method(admin.outcome)
    log_read = StreamMethod(admin.log_read, LogEntries, LogEntry)
    log_pages = StreamMethod(
        admin.log_read,
        LogPages,
        LogReadReply,
        "Yield the entries of ``log_read`` a page at a time, with the bounds of the log.",
    )
    log_stat = Method(admin.log_stat)
    watch = StreamMethod(admin.watch, Answers[WatchReply], WatchReply)
    leases = Method(admin.leases)
    # The state of nodes and cluster.
    hello = Method(admin.hello)
    status = Method(admin.status)
    progress = Method(admin.progress)
    health = Method(admin.health)
    wait = Method(admin.wait_for)
    events = StreamMethod(admin.events, Events, Event)
    metrics = Method(_metrics)
    verify = Method(admin.verify)
    repair = Method(admin.repair)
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


if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = module_getattr(__name__)
