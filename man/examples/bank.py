"""A bank as a replicated state machine: accounts that are never overdrawn.

Commands, queries and results are JSON.
"""

import json
from typing import Any

from raftd.state_machine import ApplyContext, CommandRefused, Reader, StateMachine

AMOUNT_MAX = 10**15

COMMAND_BYTES_MAX = 200
"""Bounds the nesting of JSON, because Python's recursion limit may differ between members."""


class BankMachine(StateMachine):
    """Keeps one balance for each name, in the node's store and not in memory."""

    name = "bank"

    def apply(self, context: ApplyContext, command: bytes) -> bytes:
        """Deposit or transfer. An invalid command is refused before the first write."""
        fields = _parsed(command)
        amount = fields.get("amount")
        if type(amount) is not int or not 0 < amount <= AMOUNT_MAX:
            raise CommandRefused("an amount is a positive whole number")
        target = _name(fields, "to")
        changed = {target: _balance(context, target) + amount}
        if "from" in fields:
            source = _name(fields, "from")
            left = _balance(context, source) - amount
            if left < 0:
                raise CommandRefused(f"{source} has only {left + amount}")
            if source == target:
                raise CommandRefused("a transfer takes two accounts")
            changed[source] = left
        for name, balance in changed.items():
            context.put(name.encode(), b"%d" % balance)
        # The cluster's clock, not this node's: every member must write the same value.
        context.put(b"\xff last", b"%d" % context.log_time_ms)
        return json.dumps(changed, sort_keys=True).encode()

    def query(self, reader: Reader, request: bytes) -> bytes:
        """Return the balance of an account, or all of them for an empty request."""
        if request:
            name = _name(_parsed(request), "of")
            return json.dumps({name: _balance(reader, name)}).encode()
        found = {key.decode(): int(value) for key, value in reader.scan(end=b"\xff")}
        return json.dumps(found).encode()


def _parsed(data: bytes) -> dict[str, Any]:
    if len(data) > COMMAND_BYTES_MAX:
        raise CommandRefused(f"a command has at most {COMMAND_BYTES_MAX} bytes")
    try:
        found = json.loads(data)
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise CommandRefused("this bank is spoken to in JSON objects")
    return found


def _name(fields: dict[str, Any], field: str) -> str:
    name = fields.get(field)
    if not isinstance(name, str) or not name or not name.isprintable():
        raise CommandRefused(f"{field!r} is to name an account")
    return name


def _balance(reader: Reader, name: str) -> int:
    return int(reader.get(name.encode()) or 0)
