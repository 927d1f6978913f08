"""The last value that each version of a class's hooks has stored and reproduced exactly.

A starting member tries its hooks on it, even if no row has it any longer. The record
``s VERSION SPACE CLASS`` holds its data. It follows from rows and arguments, and is in no
checksum.
"""

import json
from typing import Any, Final

from raftd.objects.format import classes
from raftd.objects.format.codec import TAG, Need, decode, dump, encode
from raftd.objects.format.notes import EXACT, VERSION
from raftd.objects.format.placeholders import Unknown
from raftd.objects.format.tables import STAMP
from raftd.state_machine.interface import ApplyContext, Reader

EXACT_NOTE: Final = b'"%b"' % EXACT.encode()
"""A row without this has no such value."""


def store_samples(context: ApplyContext, row: bytes) -> None:
    last: dict[bytes, Any] = {}

    def note(found: dict[str, Any]) -> dict[str, Any]:
        if EXACT in found and TAG in found:
            name, data = found[TAG][1][:2]
            last[_key(name, found.get(VERSION, 1))] = data
        return found

    # A stamp begins with NUL, and no JSON does.
    json.loads(row[STAMP.size :] if row[0] == 0 else row, object_hook=note)
    for key, data in last.items():
        context.put(key, dump(data, utf8=False))


def store_samples_of_arguments(
    context: ApplyContext, command: bytes, needs: frozenset[Need]
) -> None:
    """Keep a sample of hooks that no row may ever show; they are tried once for each command."""
    names = [need[1] for need in needs if len(need) == 2 and need[0] == "class"]
    names = [name for name in names if isinstance(classes.BY_NAME.get(name), classes.Hooks)]
    last: dict[bytes, Any] = {}

    def note(found: dict[str, Any]) -> dict[str, Any]:
        match found.get(TAG):
            case ["class", [name, _]] if name in names:
                last[_key(name, found.get(VERSION, 1))] = found
        return found

    if names:
        json.loads(command, object_hook=note)
    for found in last.values():
        try:
            row = encode(decode(dump(found, utf8=False)), "", quiet=True)
        except RecursionError, MemoryError:
            raise
        except Exception:  # noqa: S112 (It is no sample; the call decides what that means.)
            continue
        store_samples(context, row)


def load_sample(reader: Reader, name: str, version: int) -> bytes | None:
    """Return the data; None also if this program lacks a class or a member of an enum in it.

    The value may be deleted, and must then not keep those from being removed.
    """
    data = reader.get(_key(name, version))
    return None if data is None or _has_unknown(json.loads(data)) else data


def _key(name: str, version: int) -> bytes:
    return f"s{version} {name}".encode("utf-8", "surrogatepass")


def _has_unknown(data: Any) -> bool:
    if type(data) is not dict:
        return type(data) is list and any(map(_has_unknown, data))
    is_instance = TAG in data and data[TAG][0] == "class"
    return any(map(_has_unknown, data.values())) or (
        is_instance and type(decode(dump(data, utf8=False))) is Unknown
    )
