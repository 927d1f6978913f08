"""Several calls in one log entry, from cluster version 2 on.

The command is a call named ``@batch``. Each of its arguments is a group of consecutive calls of one
method: ``[name, version, kwargs, args, args, ...]``; a group with keywords has only one call. The
calls run in order, each in its own transaction. The result has one line with a checksum of all
changes, then one for each call that has run: its result, or nothing for None.

A batch has one idempotency key, so its result must be short enough for the cluster to remember. It
therefore ends before a call whose result would not fit, unless that is the first. The remaining
calls have not run, and their callers send them separately. From cluster version 4 on, only the
class of an exception has to fit, because its text may differ between members.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Any, Final, NamedTuple

from raftd.objects.format.calls import (
    NO_KEYWORDS,
    NO_RESULT,
    Command,
    ObjectCall,
    is_failure,
    shortened,
)
from raftd.objects.format.codec import dump, encode, is_tagged, parse
from raftd.state_machine.sessions import RESULT_BYTES_MAX

BATCH: Final = "@batch"

BATCH_FEATURE: Final = f"{BATCH}() 1"
"""Announced by members that can apply a batch."""

RESULTS_BYTES_MAX: Final = RESULT_BYTES_MAX - 16
"""Space for the results of a batch's calls; the rest is for the checksum."""

_group_key: Final = attrgetter("name", "spec.version", "kwargs")


class Group(NamedTuple):
    """Consecutive calls of one method."""

    name: str
    version: int
    kwargs: dict[str, Any]
    arguments: list[list[Any]]  # The positional ones of each call.

    def call(self, args: list[Any], command: Command) -> Command:
        """Return the call with these arguments; ``command`` contains the group."""
        return Command(self.name, args, self.kwargs, [], self.version, command.caller_version)


def batch_command(
    calls: Sequence[ObjectCall], seen: Sequence[int], caller_version: int, *, utf8: bool = False
) -> bytes:
    """Return the command that runs these calls; with ``utf8``, for cluster version 3."""
    groups: list[bytes] = []
    for (name, version, kwargs), group in groupby(calls, _group_key):
        arguments = [call.args for call in group]
        for args in [b",".join(arguments)] if kwargs == NO_KEYWORDS else arguments:
            groups.append(b"[%b,%d,%b,%b]" % (encode(name, ""), version, kwargs, args))
    body = b",".join(groups)
    details = b'"caller_version":%d%b' % (caller_version, b',"tagged":true' * is_tagged(body))
    numbers = ",".join(map(str, seen)).encode()
    command = b'["%b",[%b],{},[%b],{%b}]' % (BATCH.encode(), body, numbers, details)
    return dump(parse(command), utf8=True) if utf8 and b"\\u" in body else command


EMPTY_BATCH: Final = batch_command((), (), 1)
"""Proposed with the key of a batch whose outcome is unknown, so that it cannot be applied later."""


def batch_needing(fields: Iterable[tuple[str, str]]) -> bytes:
    """Return an empty batch that is refused, or waits, like a call with these classes' fields."""
    return dump([BATCH, [], {"fields": sorted(fields)}, []], utf8=False)


def fields_needed(batch: Command) -> Iterator[tuple[str, str]]:
    """Yield the fields of `batch_needing`. Applying ignores keywords, so none is malformed."""
    for pair in given if type(given := batch.kwargs.get("fields")) is list else ():
        match pair:
            case [str(name), str(field)]:
                yield name, field


def groups_in(command: Command) -> list[Group]:
    """Return the calls of a batch, or the one of any other command; ValueError if malformed."""
    if command.name != BATCH:
        return [Group(command.name, command.version, command.kwargs, [command.args])]
    return list(map(_parse_group, command.args))


def _parse_group(group: Any) -> Group:
    match group:
        case [str(name), int(version), dict(kwargs), *arguments] if (
            version >= 1
            and set(map(type, arguments)) == {list}
            and (not kwargs or (len(arguments) == 1 and set(map(type, kwargs)) == {str}))
        ):
            return Group(name, version, kwargs, arguments)
    raise ValueError('each part of a batch is ["name", version, {keywords}, [args], ...]')


def batch_result(results: Sequence[bytes], checksum: int) -> bytes:
    """Return the result of a batch; an empty one in ``results`` stands for None."""
    return b"\n".join((b"%d" % checksum, *results))


def remembered(result: bytes) -> bytes:
    """Shorten the exceptions in the result of a call or a batch until the cluster can keep it."""
    lines, excess = result.split(b"\n"), len(result) - RESULT_BYTES_MAX
    for number, line in enumerate(lines):
        if excess > 0 and is_failure(line):
            # A class that overrides ``apply`` may return anything.
            with suppress(ValueError, TypeError, LookupError, RecursionError):
                lines[number] = min(line, shortened(line), key=len)
                excess -= len(line) - len(lines[number])
    return b"\n".join(lines)


def results_in(result: bytes | None) -> list[bytes | None]:
    """Return the result of each call that has run; None for one that was too long to remember."""
    if not result:
        return [None]  # Only the first call can make it too long, and then no other runs.
    return [line or NO_RESULT for line in result.split(b"\n")[1:]]
