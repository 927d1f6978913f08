"""A state machine whose second version has added the command ``double``."""

import raftd


class Register(raftd.StateMachine):
    """Holds one value."""

    name = "register"
    verbs = ("set", "double")

    def features(self) -> tuple[str, ...]:
        """Return the commands that this version knows."""
        return self.verbs

    def lacks(self, command: bytes, features: frozenset[str]) -> str:
        """Return the command if a member with these features does not know it."""
        verb = command.partition(b" ")[0].decode(errors="replace")
        return "" if verb in features else f"the command {verb}"

    def apply(self, context: raftd.ApplyContext, command: bytes) -> bytes:
        """Store the value; stop at a command of a later version."""
        if missing := self.lacks(command, frozenset(self.verbs)):
            raise raftd.CannotApply(f"it needs a version with {missing}")
        verb, _, value = command.partition(b" ")
        context.put(b"value", value * 2 if verb == b"double" else value)
        return b""

    def query(self, reader: raftd.Reader, request: bytes) -> bytes:
        """Return the value."""
        return reader.get(b"value") or b""
