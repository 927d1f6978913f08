"""A state machine of a user's, written against release 0.1a; both releases run it."""

from raftd.state_machine import CommandRefused, StateMachine


class Tally(StateMachine):
    """Uses all that the interface offered: the clock, hooks, and writes that are held back."""

    name = "tally"

    def open(self, reader):
        self.total = int(reader.get(b"total") or 0)

    def apply(self, context, command):
        if len(command) % 7 == 0:
            raise CommandRefused(f"not {len(command)} bytes")
        self.total += len(command)
        context.put(b"k" + command[:1], b"%d" % context.log_time_ms)
        context.put_once(b"v%08d" % context.index, command)
        context.delete_range(b"v", b"v%08d" % max(0, context.index - 20))
        return b"%d at %d" % (self.total, context.log_time_ms) + command[:100_000]

    def advance(self, context):
        context.put(b"", b"%d %d" % (context.log_time_ms, context.settings.history_count))

    def finish(self, context):
        if self.total:
            context.put(b"total", b"%d" % self.total)

    def query(self, reader, request):
        return repr(list(reader.scan())).encode()
