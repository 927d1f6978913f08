"""The behaviour of objects at each cluster version, and the call that a thread is applying."""

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, fields, replace
from typing import Any, Final, NoReturn

from raftd.objects.format.schemas import Schema
from raftd.objects.format.tables import REVISION_OFFSET
from raftd.state_machine.interface import CannotApply

ROWS_VERSION: Final = 2
"""The cluster version that brings rows, nested objects, batches and initial values in the log."""

TYPES_VERSION: Final = 3
"""The cluster version that brings the `Features` of release 0.3.0."""

SCHEMAS_VERSION: Final = 4
"""The cluster version that brings all of `Features`."""


@dataclass(frozen=True, slots=True)
class Features:
    """What applying a call does beyond release 0.2.0; without them, results are that release's."""

    typed_values: bool  # Bytes, sets, times, decimals and declared classes can be stored.
    utf8_text: bool  # Text is not escaped as ASCII.
    fixed_limits: bool  # Depth and size of a value have limits, and Decimal has a fixed context.
    tracks_private: bool  # Any change of a private attribute is stored or refused.
    records_shapes: bool  # See `raftd.objects.state.shapes`.
    compares_collections: bool  # Two replicated collections are equal if their items are.
    portable_digest: bool  # The digest leaves out what depends on the versions of Python and code.
    counts_frames: bool  # The limit of the stack is the same on every version of Python.
    records_schemas: bool  # See `raftd.objects.format.schemas`.
    keeps_hook_data: bool  # The changes that ``decode`` makes in its argument are not stored.
    tries_encode: bool  # See `instances.try_encode`.
    follows_references: bool  # What leads back to the program's object acts within the call.
    ignores_caches: bool  # No row depends on the cached properties that reads have filled.
    reads_lazily: bool  # The keys and values of a large dict are read when they are used.
    shortens_failures: bool  # Only the class of an exception counts; see `batch.remembered`.
    equates_failures: bool  # All exceptions have one digest: a release may raise another class.
    digests_once: bool  # A repeated result is not in the digest: some members may not have kept it.
    checks_names: bool  # Assigning or deleting an empty name raises TypeError, not IndexError.
    in_entry: bool  # False for a caller, a reader, and an object without a node.

    @property
    def revision_offset(self) -> int:
        return REVISION_OFFSET if self.in_entry and self.records_schemas else 0


_ALL: Final = Features(*[True] * len(fields(Features)))
_NONE: Final = replace(Features(*[False] * len(fields(Features))), in_entry=True)
_TYPES: Final = replace(
    _ALL,
    counts_frames=False,
    records_schemas=False,
    keeps_hook_data=False,
    tries_encode=False,
    follows_references=False,
    ignores_caches=False,
    reads_lazily=False,
    shortens_failures=False,
    equates_failures=False,
    digests_once=False,
    checks_names=False,
)

OUTSIDE: Final = replace(_ALL, utf8_text=False, tries_encode=False, in_entry=False)
"""Outside an entry text is escaped, so that arguments and initial values suit any version."""


def features_at(cluster_version: int) -> Features:
    if cluster_version >= SCHEMAS_VERSION:
        return _ALL
    return _TYPES if cluster_version >= TYPES_VERSION else _NONE


class _Applying(threading.local):
    version = 0
    """Version of the replicated method that this thread runs; 0: it runs none."""

    features = OUTSIDE

    schemas: Mapping[str, Schema] = {}
    """Those of the object that this thread applies a command to, loads or reads."""

    transaction: Any = None
    """That of the replicated method that this thread runs."""

    has_placeholders = False
    """This thread has once decoded a value that it could not make; until then none is searched."""

    fills_container = False
    """It is putting decoded items into their set or dict; see `placeholders.fill`."""

    compares_hooks = False
    """It is choosing a version of hooks. Doing so for inner values too would cost exponentially."""

    chosen_hooks: dict[int, tuple[int, Any]] | None = None
    """Set if inner values must choose too, since a newest version failed: their versions by id."""

    converts = False
    """It is running a hook or a hash for the codec; see `converting`."""

    reads_unstored = False
    """It is decoding a value that no row or entry has; see `instances.as_unstored`."""

    writes_answer = False
    """It is encoding the answer to a client's read; see `instances.as_answer`."""

    probes_defaults = False
    """It is trying factories or hooks before the data is loaded; see `probing_defaults`."""

    refused_probes = 0
    """Counts the errors of `refuse_probe`, which a factory may catch."""

    failed_encodes = 0
    """Counts the errors of ``encode`` hooks, which a method may catch."""

    lacking = ""
    """The code that the running method has missed; it is kept in case the method catches errors."""


applying: Final = _Applying()


@contextmanager
def using(features: Features) -> Iterator[None]:
    """Let this thread encode and run calls with these features."""
    outer, applying.features = applying.features, features
    try:
        yield
    finally:
        applying.features = outer


@contextmanager
def using_schemas(schemas: Mapping[str, Schema]) -> Iterator[None]:
    """Let this thread read values with these schemas."""
    outer, applying.schemas = applying.schemas, schemas
    try:
        yield
    finally:
        applying.schemas = outer


def converting(function: Callable[[Any], Any], value: Any) -> Any:
    """Run a hook, or hash items, so that the program's objects show the state before the call.

    The working copy may be half made, or lack an entry that the method has just removed.
    """
    outer, applying.converts = applying.converts, True
    try:
        return function(value)
    finally:
        applying.converts = outer


@contextmanager
def probing_defaults() -> Iterator[None]:
    """Let a factory fail if it uses a replicated object, so that it is not taken for a constant."""
    outer, applying.probes_defaults = applying.probes_defaults, True
    try:
        yield
    finally:
        applying.probes_defaults = outer


class ProbeRefused(BaseException):
    """Not an `Exception`, since a factory that handles those might cache or log its fallback."""


def run_factory(factory: Callable[[], Any]) -> Any:
    """Return its value; `ProbeRefused` if it uses a replicated object, even if it catches that."""
    before, value = applying.refused_probes, factory()
    return value if applying.refused_probes == before else refuse_probe()


def refuse_probe() -> NoReturn:
    applying.refused_probes += 1
    raise ProbeRefused("a replicated object cannot be used while raftd tries factories and hooks")


def lacking(what: str) -> NoReturn:
    """Report that a stored value is used for which this process lacks ``what``.

    Raises:
        CannotApply: In a replicated method, whose result would differ from that of other members.
        LookupError: Elsewhere.
    """
    text = f"a stored value needs {what}, which this program lacks"
    if not applying.version:
        raise LookupError(text)
    applying.lacking = text
    raise CannotApply(text)
