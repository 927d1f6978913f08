"""Answers the reads of clients in other processes; a long answer is sent in chunks."""

import secrets
from collections import OrderedDict
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final

from raftd.objects.format.calls import (
    Command,
    failure,
    join,
    parse_command,
    success,
    success_in_fragments,
)
from raftd.objects.format.codec import encode
from raftd.objects.format.instances import as_answer, as_unstored
from raftd.objects.state.runner import ATTRIBUTE, find_read, listing_at, run_read
from raftd.objects.state.state import State
from raftd.state_machine.interface import CommandRefused

READ: Final = b"?"
"""Begins a query that calls a read-only method; a command follows."""
CHUNK: Final = b"+"
"""Begins a chunk of a long answer, and the query for the next one; ``token offset`` follows."""

ASK_AGAIN: Final = "expired"
"""The reason code of a refusal after which a client repeats its read."""

_CHUNK_BYTES: Final = 1024 * 1024
_LONG_ANSWERS_MAX: Final = 16


class _Answer:
    """An answer that is encoded while it is sent."""

    def __init__(self, fragments: Iterator[bytes]) -> None:
        self.offset = 0
        self._fragments = fragments
        self._buffer = bytearray()

    def next_chunk(self) -> tuple[bytes, bool]:
        """Return a chunk, and whether it is the last."""
        buffer = self._buffer
        while len(buffer) <= _CHUNK_BYTES and (fragment := next(self._fragments, None)):
            buffer += fragment
        chunk = bytes(buffer[:_CHUNK_BYTES])
        del buffer[:_CHUNK_BYTES]
        self.offset += len(chunk)
        return chunk, not buffer


class Queries:
    """The reads of one object."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._long_answers: OrderedDict[bytes, _Answer] = OrderedDict()  # By token.

    def answer(self, request: bytes) -> bytes:
        """Answer a query that begins with `READ` or `CHUNK`."""
        if request.startswith(CHUNK):
            token, _, offset = request[1:].partition(b" ")
            answer = self._long_answers.pop(token, None)
            if answer is None or offset != b"%d" % answer.offset:
                raise CommandRefused("this answer is no longer kept; ask again", reason=ASK_AGAIN)
            chunk, is_last = answer.next_chunk()
            return CHUNK + b"\n" + chunk if is_last else self._keep(token, answer, chunk)
        try:
            call = as_unstored(lambda: parse_command(request[1:], is_read=True))
            answer = _Answer(self._read(call))
        except Exception as error:
            answer = _Answer(iter([as_answer(partial(failure, error, self._state.schemas_id))]))
        chunk, is_last = answer.next_chunk()
        return chunk if is_last else self._keep(secrets.token_hex(8).encode(), answer, chunk)

    def _keep(self, token: bytes, answer: _Answer, chunk: bytes) -> bytes:
        """Keep the rest of an answer; return the query for it, and the present chunk."""
        self._long_answers[token] = answer
        if len(self._long_answers) > _LONG_ANSWERS_MAX:
            self._long_answers.popitem(last=False)
        return b"%b%b %d\n%b" % (CHUNK, token, answer.offset, chunk)

    def _read(self, call: Command) -> Iterator[bytes]:
        state = self._state
        path, _, _ = call.name.rpartition(".")
        _, spec, _ = find_read(state, call.name)
        if spec is ATTRIBUTE and call.args == ["items"]:
            if listing := listing_at(state, join(path, "items"), "items"):
                pair = chain([b'["",'], listing.json(), [b"]"])
                return success_in_fragments(pair, state.schemas_id)
        elif spec.listing and (listing := listing_at(state, join(path, "items"), spec.listing)):
            return success_in_fragments(listing.json(), state.schemas_id)
        value = run_read(state, call.name, call.args, call.kwargs)
        where = f"the result of {call.name}"
        data = as_answer(lambda: encode(value, where, quiet=True, exact=call.exact))
        return iter([success(data, state.schemas_id)])
