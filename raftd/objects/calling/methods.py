"""The decorators `replicated` and `readonly`, and the descriptors that they return."""

import functools
import inspect
import math
from collections.abc import Callable, Coroutine, Iterable, Iterator
from dataclasses import replace
from threading import get_ident, local
from types import BuiltinFunctionType, MethodType
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Final,
    Generic,
    ParamSpec,
    Self,
    TypeVar,
    overload,
)

from raft._signature import signature_of
from raftd.objects.calling.local import place_of
from raftd.objects.format.calls import MethodSpec, ObjectCall, join
from raftd.objects.format.features import applying, using
from raftd.objects.format.listing import Part
from raftd.objects.format.signatures import mismatch, signature_text
from raftd.objects.state.base import Place, Scope, Stateful, behind_proxy, in_call
from raftd.objects.state.containers import copy_containers
from raftd.objects.state.link import ObjectRoute, Procedure
from raftd.objects.state.runner import listing_at, read_before_call, read_here
from raftd.objects.state.views import RowView
from raftwire.limits import KEY_BYTES_MAX

if TYPE_CHECKING:
    from raftd.objects.calling.delivery import Delivery
    from raftd.objects.calling.result_types import (
        BoolResult,
        DeliveryResult,
        DictResult,
        FloatResult,
        IntResult,
        ListResult,
        OtherResult,
        StrResult,
    )

S = TypeVar("S")
K = TypeVar("K")
V = TypeVar("V")
P = ParamSpec("P")
R = TypeVar("R")


class _Caller(local):
    blocks = False
    """Whether plain calls in this thread block, also with a `raftd.Node`; see `call_and_wait`."""


_caller: Final = _Caller()


class BoundMethod(Generic[P, R]):
    """A replicated or read-only method of one object.

    ::

        await account.withdraw.aio(30)
        await account.withdraw.options(idempotency_key="order-17", timeout=5).aio(30)
        account.withdraw(30)  # in a program with threads

    A plain call of a replicated method blocks, unless the object belongs to a `raftd.Node`: then it
    must be awaited. Type checkers accept both, so only with `aio` do they find a missing ``await``.
    """

    __slots__ = ("__func__", "__self__", "_idempotency_key", "_timeout")

    def __init__(
        self,
        method: "Method[P, R]",
        instance: Stateful,
        idempotency_key: str = "",
        timeout: float | None = None,
    ) -> None:
        self.__func__ = method
        self.__self__ = instance
        self._idempotency_key = idempotency_key
        self._timeout = timeout

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the method."""
        result: R = self.__func__.plain(self, args, kwargs)
        return result

    def aio(self, /, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        """Call the method from an event loop. A read-only method reads linearizably."""
        result: Coroutine[Any, Any, R] = self.__func__.asynchronous(self, args, kwargs)
        return result

    def blocking(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the method and wait, with any kind of node. A read-only method reads linearizably.

        Raises:
            RuntimeError: This thread runs the node's event loop.
        """
        result: R = self.__func__.blocking(self, args, kwargs)
        return result

    def options(
        self, *, idempotency_key: str | None = None, timeout: float | None = None
    ) -> "BoundMethod[P, R]":
        """Return the same method with other options.

        Args:
            idempotency_key: Calls with this key are applied once, and all get the first one's
                result; one with other arguments is refused. By default each call has a random key,
                which covers its own retries.
            timeout: Seconds after which retrying ends; by default the ``call_timeout`` of the node
                or client. It may be ``math.inf``, but retries after an unknown outcome end within
                four minutes.
        """
        if idempotency_key is not None:
            _check_key(idempotency_key)
        if timeout is not None:
            check_timeout(timeout)
        key = idempotency_key or self._idempotency_key
        return BoundMethod(self.__func__, self.__self__, key, timeout or self._timeout)

    def _raftd_rebound(self, instance: Stateful) -> "BoundMethod[P, R]":
        """Return the same method of another object."""
        return BoundMethod(self.__func__, instance, self._idempotency_key, self._timeout)

    if not TYPE_CHECKING:  # Or type checkers would accept any attribute.

        def __getattr__(self, name: str) -> Any:
            if name == "__signature__":
                return inspect.signature(MethodType(self.__func__, self.__self__))
            if name not in ("__name__", "__qualname__", "is_replicated"):
                raise AttributeError(f"a replicated method has no attribute {name!r}")
            return getattr(self.__func__, name)

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, BoundMethod)
            and self.__func__ is other.__func__
            and self.__self__ is other.__self__
        )

    def __hash__(self) -> int:
        return hash((self.__func__, id(self.__self__)))

    def __repr__(self) -> str:
        return f"<replicated method {self.__func__.function.__qualname__}>"


if TYPE_CHECKING:

    class _Typed(BoundMethod[P, R], Generic[P, R, V]):
        """A replicated method whose plain call has the type ``V``; see `result_types`.

        The union with Any lets a variable that holds such a result be assigned an ordinary value.
        """

        def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> V | Any: ...  # type: ignore[override]

        def options(
            self, *, idempotency_key: str | None = None, timeout: float | None = None
        ) -> Self: ...


_Bound = BoundMethod[..., Any]
_Args = tuple[Any, ...]
_Keywords = dict[str, Any]


class Method(Generic[P, R]):
    """A replicated method, as an attribute of its class."""

    def __init__(self, function: Callable[..., Any], spec: MethodSpec) -> None:
        functools.update_wrapper(self, function)
        self.function = function
        self._raftd_spec = spec
        self.is_replicated = not spec.readonly
        self._has_owner = False

    def __set_name__(self, owner: type, name: str) -> None:
        # The log has the name of the attribute, which need not be that of the function.
        if not self._has_owner:
            self._has_owner, self._raftd_spec = True, replace(self._raftd_spec, name=name)

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload  # This one also matches a result of type Any.
    def __get__(self: "Method[P, None]", instance: object, owner: type) -> "_Typed[P, R, Any]": ...
    @overload
    def __get__(
        self: "Method[P, bool]", instance: object, owner: type
    ) -> "_Typed[P, R, BoolResult]": ...
    @overload
    def __get__(
        self: "Method[P, int]", instance: object, owner: type
    ) -> "_Typed[P, R, IntResult]": ...
    @overload
    def __get__(
        self: "Method[P, float]", instance: object, owner: type
    ) -> "_Typed[P, R, FloatResult]": ...
    @overload
    def __get__(
        self: "Method[P, str]", instance: object, owner: type
    ) -> "_Typed[P, R, StrResult]": ...
    @overload
    def __get__(
        self: "Method[P, list[V]]", instance: object, owner: type
    ) -> "_Typed[P, R, ListResult[V]]": ...
    @overload
    def __get__(
        self: "Method[P, dict[K, V]]", instance: object, owner: type
    ) -> "_Typed[P, R, DictResult[K, V]]": ...
    @overload
    def __get__(
        self: "Method[P, Delivery[V]]", instance: object, owner: type
    ) -> "_Typed[P, R, DeliveryResult[V]]": ...
    @overload
    def __get__(self, instance: object, owner: type) -> "_Typed[P, R, OtherResult[R]]": ...
    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        return self if instance is None else BoundMethod(self, instance)

    def __call__(self, instance: Any, /, *args: P.args, **kwargs: P.kwargs) -> Any:
        if type(instance._raftd) is Scope:
            return self._nested(instance, args, kwargs)
        return BoundMethod(self, instance)(*args, **kwargs)

    def _nested(self, instance: Stateful, args: _Args, kwargs: _Keywords) -> Any:
        """Run inside another call, whose working copy is ``instance``."""
        return self.function(instance, *args, **kwargs)

    def plain(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        instance = bound.__self__
        if (
            type(instance._raftd) is not Scope
            and place_of(instance).state.link.awaited
            and not _caller.blocks
        ):
            return self.asynchronous(bound, args, kwargs)
        return self.blocking(bound, args, kwargs)

    def blocking(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        if type(bound.__self__._raftd) is Scope:
            return self._nested(bound.__self__, args, kwargs)
        link, call = self._prepare(_for_waiting(bound), args, kwargs)
        return link.invoke(call)

    def asynchronous(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        link, call = self._prepare(bound, args, kwargs)
        return link.invoke_async(call)

    def _prepare(
        self, bound: _Bound, args: _Args, kwargs: _Keywords
    ) -> tuple[ObjectRoute, ObjectCall]:
        spec, (state, path) = self._raftd_spec, place_of(bound.__self__)
        name = self.function.__qualname__
        if problem := mismatch(spec.signature, len(args), tuple(kwargs)):
            raise TypeError(f"{name}(): {problem}")
        if state.reader == get_ident():
            raise RuntimeError(f"a read-only method cannot call {name} or wait for it")
        if applying.version and not state.link.local:
            raise RuntimeError(
                f"a replicated method cannot call {name}: it reaches only its own object, through"
                " self; make the other object an attribute"
            )
        return state.link, ObjectCall(
            spec, path, args, kwargs, bound._idempotency_key, bound._timeout
        )


class ReadOnlyMethod(Method[P, R]):
    """A method that runs on one member, between two calls, and is not written to the log."""

    def __init__(self, function: Callable[..., Any], spec: MethodSpec) -> None:
        super().__init__(function, spec)
        # The built-in collections return copies anyway.
        self._copies = not (function.__module__ or "").startswith("raftd.objects.")

    if TYPE_CHECKING:  # A plain call is never awaited.

        @overload  # type: ignore[override]
        def __get__(self, instance: None, owner: type) -> Self: ...
        @overload
        def __get__(self, instance: object, owner: type) -> BoundMethod[P, R]: ...
        def __get__(self, instance: Any, owner: type | None = None) -> Any: ...
        def __call__(self, instance: Any, /, *args: P.args, **kwargs: P.kwargs) -> R: ...

    def plain(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        instance = bound.__self__
        if type(instance._raftd) is Scope:
            return self._nested(instance, args, kwargs)
        spec, (state, path) = self._raftd_spec, place_of(instance)
        if state.link.remote:
            if (hosted := behind_proxy(instance)) is not instance:
                return self.plain(bound._raftd_rebound(hosted), args, kwargs)
            return self.blocking(bound, args, kwargs)
        if applying.version and (copy := in_call(instance)) is not None:
            if not self._copies:
                # A listener may hand the result to a thread, which must not get a lazy list.
                with using(replace(applying.features, reads_lazily=False)):
                    return self._nested(applying.transaction.for_callback(copy), args, kwargs)
            read = functools.partial(read_here, state, self._detached, instance, *args, **kwargs)
            return read_before_call(state, join(path, spec.name), read)
        if spec.listing and not args and not kwargs:
            found = listing_at(state, join(path, "items"), spec.listing)
            if found is not None:
                return found.value()
        return read_here(
            state, self._detached if self._copies else self.function, instance, *args, **kwargs
        )

    def _detached(self, /, *args: Any, **kwargs: Any) -> Any:
        """Run the method, and copy its result, which may be a part of an attribute."""
        return copy_containers(self.function(*args, **kwargs), declared=True)

    def blocking(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        if type(bound.__self__._raftd) is Scope:
            return self._nested(bound.__self__, args, kwargs)
        link, call = self._prepare(_for_waiting(bound), args, kwargs)
        return link.read(call, fresh=True)

    def asynchronous(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        link, call = self._prepare(bound, args, kwargs)
        return link.read_async(call, fresh=True)


class WaitingMethod(Method[P, R]):
    """A method that is a procedure of reads, calls and pauses.

    The decorated function returns a factory. That creates the procedure from an `ObjectCall` with
    the caller's options. In the log and inside replicated methods, the method's name means
    ``attempt``, which does not wait.
    """

    def __init__(
        self, function: Callable[..., Any], attempt: Method[..., Any] | None, returns: str
    ) -> None:
        spec = _spec(_cannot_wait, readonly=True) if attempt is None else attempt._raftd_spec
        super().__init__(function, replace(spec, name=function.__name__))
        self.__signature__ = inspect.signature(function).replace(return_annotation=returns)

    def _nested(self, instance: Stateful, args: _Args, kwargs: _Keywords) -> Any:
        return self._raftd_spec.function(instance, *args, **kwargs)

    def _start(
        self, bound: _Bound, args: _Args, kwargs: _Keywords
    ) -> tuple[ObjectRoute, Procedure[Any]]:
        link, call = self._prepare(bound, (), {})
        procedure = self.function(bound.__self__, *args, **kwargs)
        return link, procedure(call)

    def blocking(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        if type(bound.__self__._raftd) is Scope:
            return self._nested(bound.__self__, args, kwargs)
        link, procedure = self._start(_for_waiting(bound), args, kwargs)
        return link.run(procedure)

    def asynchronous(self, bound: _Bound, args: _Args, kwargs: _Keywords) -> Any:
        link, procedure = self._start(bound, args, kwargs)
        return link.run_async(procedure)


def _for_waiting(bound: _Bound) -> _Bound:
    """Return the node's own method, which refuses, if a `SharedNode` would wait for itself."""
    hosted = behind_proxy(bound.__self__)
    return bound if hosted is bound.__self__ else bound._raftd_rebound(hosted)


def _cannot_wait(*_: object, **__: object) -> None:
    raise RuntimeError("this method waits, which a replicated method cannot do")


def call_and_wait(method: Callable[..., Any], *args: Any) -> Any:
    """Call a replicated method for an operator, which cannot be awaited.

    A subclass may have put a plain method around it, for example one that checks the arguments.
    """
    outer, _caller.blocks = _caller.blocks, True
    try:
        return method(*args)
    finally:
        _caller.blocks = outer


def _spec(function: Callable[..., Any], **more: Any) -> MethodSpec:
    if problem := _problem_of(function, readonly=more.get("readonly", False)):
        raise TypeError(f"{getattr(function, '__qualname__', 'a property')} {problem}")
    name = function.__name__
    *_, owner, _ = ["", *function.__qualname__.split(".")]
    if name.startswith("__") and not name.endswith("__"):
        name = f"_{owner.lstrip('_')}{name}"  # Also if another decorator hides `__set_name__`.
    return MethodSpec(function, name, signature_text(function), **more)


def _problem_of(function: Any, *, readonly: bool) -> str:
    """Return why a function cannot be a replicated or read-only method; empty if it can."""
    if isinstance(function, (property, functools.cached_property)):
        return "cannot be a replicated method; mark a method instead"
    if isinstance(function, Method):
        return "is marked twice; keep one of @raftd.replicated and @raftd.readonly"
    try:
        is_unbound = isinstance(function, (staticmethod, classmethod))
        takes_self = not is_unbound and signature_of(function).parameters
    except ValueError:
        return "is not a function after its other decorator; mark a method that calls it instead"
    if not takes_self:
        return "must take self: a replicated or read-only method belongs to one object"
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        return "cannot be async: it runs between two entries of the log"
    if inspect.isgeneratorfunction(function) and not readonly:
        return "cannot be a generator: a call ends before its result is used; return a list"
    if function.__name__ in ("__init__", "__new__", "__getattr__", "__setattr__", "__delattr__"):
        return "cannot be replicated or read-only: raftd calls it itself"
    return ""


def check_class(kind: type) -> None:
    """Raise TypeError if the objects of a class could not work."""
    for base in kind.__mro__[:-1]:
        if isinstance(vars(base).get("__new__"), BuiltinFunctionType):
            raise TypeError(
                f"{kind.__name__} cannot extend {base.__name__}, whose contents are not attributes"
                f" and would not be stored; keep the {base.__name__} in an attribute"
            )
    for name, value in vars(kind).items():
        if isinstance(value, property):
            hidden = [value.fset, value.fdel]
        else:
            hidden = [value.__func__] if isinstance(value, (staticmethod, classmethod)) else []
        if any(isinstance(each, Method) for each in hidden):
            raise TypeError(
                f"{kind.__name__}.{name} cannot be both replicated and a {type(value).__name__};"
                " make it an ordinary method"
            )


class Marker:
    """A decorator that makes a replicated method with these fields of `MethodSpec`."""

    def __init__(self, **spec: int) -> None:
        self._spec = spec

    def __call__(self, method: Callable[Concatenate[S, P], R]) -> Method[P, R]:
        return Method(method, _spec(method, **self._spec))


@overload
def replicated(method: Callable[Concatenate[S, P], R]) -> Method[P, R]: ...
@overload
def replicated(*, version: int) -> Marker: ...
def replicated(method: Any = None, *, version: int = 1) -> Any:
    """Mark a method of a `Replicated` object: a call runs it on every member.

    The call returns the method's result, or raises its exception, once a majority has stored the
    call and this member has run it. See `BoundMethod` for the ways to call it.

    Args:
        version: The version of the class in which the method's behaviour last changed. It must
            keep its earlier behaviour when `call_version` is lower.
    """
    check_version(version)
    decorator = Marker(version=version)
    return decorator if method is None else decorator(method)


def readonly(method: Callable[Concatenate[S, P], R]) -> ReadOnlyMethod[P, R]:
    """Mark a method of a `Replicated` object that changes nothing. It is not written to the log.

    It runs between two calls, so it sees a consistent state; the node waits for it. A plain call
    reads this member's state as it is, and is never awaited. Through an `ObjectClient`, and with
    `BoundMethod.aio` or `BoundMethod.blocking`, it is linearizable.
    """
    return ReadOnlyMethod(method, _spec(method, readonly=True))


def listing(part: Part) -> Callable[[Callable[Concatenate[S, P], R]], ReadOnlyMethod[P, R]]:
    """Mark a read-only method that returns this part of all ``items`` of a collection."""
    return lambda method: ReadOnlyMethod(method, _spec(method, readonly=True, listing=part))


def iterate(collection: Any, part: Part, whole: Callable[[Any], Iterable[Any]]) -> Iterator[Any]:
    """Return the keys or values that a collection has now; the first does not cost all of them.

    Args:
        whole: Returns all of them, wherever the collection is.
    """
    collection = behind_proxy(collection)
    if applying.version and (copy := in_call(collection)) is not None:
        collection = applying.transaction.for_callback(copy)
    binding = collection._raftd
    if type(binding) is Scope and isinstance(collection.items, RowView):
        return iter(collection.items.moment(part))
    if isinstance(binding, Place) and not binding.state.link.remote:
        found = listing_at(binding.state, join(binding.path, "items"), part, lazy=True)
        if found is not None:
            return iter(found)
    return iter(whole(collection))


def waiting(
    attempt: Method[..., Any] | None, returns: str
) -> Callable[[Callable[Concatenate[S, P], Callable[[ObjectCall], Procedure[R]]]], Method[P, R]]:
    """Make a `WaitingMethod`; ``returns`` is the type that ``help()`` shows."""
    return lambda function: WaitingMethod(function, attempt, returns)


def call_version() -> int:
    """Return the version that the running replicated method must behave as.

    For a method marked ``@replicated(version=N)`` this is N once every member has that version, and
    the highest that all have until then. It is part of the call in the log.

    Raises:
        RuntimeError: No replicated method runs in this thread.
    """
    if not applying.version:
        raise RuntimeError("call_version() is for the inside of a replicated method")
    return applying.version


def check_version(version: int) -> None:
    if type(version) is not int or not 1 <= version <= 1000:
        raise ValueError(f"a version is a whole number from 1 to 1000, not {version!r}")


def _check_key(key: object) -> None:
    if not isinstance(key, str) or not 0 < len(key.encode()) <= KEY_BYTES_MAX:
        raise ValueError(f"an idempotency key is a string of 1 to {KEY_BYTES_MAX} bytes")


def check_timeout(seconds: object) -> None:
    if not isinstance(seconds, (int, float)) or math.isnan(seconds) or seconds <= 0:
        raise ValueError(f"a timeout is a positive number of seconds, not {seconds!r}")
