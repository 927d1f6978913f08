"""The row that a call stores for an attribute or an item, within the limits of size and depth."""

from dataclasses import replace
from typing import Any

from raftd.objects.format import codec
from raftd.objects.format.codec import (
    CLASS_BYTES,
    EXACT_BYTES,
    Unstorable,
    decode,
    encode,
    is_scalar,
)
from raftd.objects.format.encoded import complete, is_typed
from raftd.objects.format.features import applying, using, using_schemas
from raftd.objects.format.nesting import nesting
from raftd.objects.format.schemas import for_new_instances


def encode_row(value: Any, where: str, before: bytes | None, string_keys: bool) -> bytes:
    """Return the JSON to store for a value; ``before`` itself if that means the same value.

    Raises:
        Unstorable: It cannot be stored.
    """
    features = applying.features
    if not features.fixed_limits:
        if before and not is_scalar(value) and is_typed(before):
            # An initial value that cannot be stored yet is no obstacle while it is unchanged.
            with using(replace(features, typed_values=True)):
                if encode(value, where, quiet=True) == _rewritten(before):
                    return before
        return encode(value, where, string_keys=string_keys)
    try:
        row = encode(value, where, string_keys=string_keys, depth_max=codec.VALUE_DEPTH_MAX)
    except Unstorable:
        # Earlier releases had no limit. What they have stored may stay, and may shrink.
        if (depth := nesting(_baseline(before))) <= codec.VALUE_DEPTH_MAX:
            raise
        row = encode(value, where, string_keys=string_keys)
        if nesting(row) > depth:
            raise
    if row == before:
        return row
    limit = codec.VALUE_BYTES_MAX
    if len(row) > limit and (size := len(_common(row))) > max(
        limit, len(_common(_baseline(before)))
    ):
        raise Unstorable(
            f"{where} has {size} bytes, and at most {limit} can be stored; use a"
            " raftd.ReplicatedDict with smaller items"
        )
    # Another version of a class, or of raftd, may have written the same value in another way.
    may_differ = before and (CLASS_BYTES in before or (b"\\u" in before and not row.isascii()))
    return before if before and may_differ and _common(_rewritten(before)) == _common(row) else row


def _rewritten(row: bytes) -> bytes:
    return encode(decode(row), "", quiet=True)


def _baseline(before: bytes | None) -> bytes:
    """Return the former value as it is written now, since its classes may have gained fields."""
    if before and applying.features.records_schemas and CLASS_BYTES in before:
        return _rewritten(before)
    return before or b""


def _common(row: bytes) -> bytes:
    """Return a row without the note that only members with the hooks can add."""
    return row.replace(EXACT_BYTES, b"") if applying.features.records_schemas else row


def with_present_defaults(row: bytes) -> bytes:
    """Add the fields that an initial value lacks, if they would be read as in older rows."""
    if not applying.schemas or CLASS_BYTES not in row:
        return row
    with using_schemas(for_new_instances(applying.schemas)):
        filled = complete(row)
    return row if filled == complete(row) else filled
