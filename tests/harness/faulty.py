"""Nodes that apply commands wrongly on request, as a faulty host or differing code would."""

from tests.harness.processes import wait_for

WRONG = b"wrong"

FLAG_VARIABLE = "FAULTY_HOST_FLAG"

_PATCH = f"""
import os, pathlib
from raftd.state_machine.kv.machine import KvMachine
from raftwire.proto.kv_pb2 import KvCommand

def apply(self, context, command, right=KvMachine.apply):
    try:
        prefix = pathlib.Path(os.environ["{FLAG_VARIABLE}"]).read_bytes()
        parsed = KvCommand.FromString(command)
    except Exception:
        return right(self, context, command)
    if not (parsed.HasField("put") and parsed.put.key.startswith(prefix)):
        return right(self, context, command)
    parsed.put.value = {WRONG!r}
    # An unknown field: the result differs, but reads as it should.
    return right(self, context, parsed.SerializeToString()) + b"\\xf8\\x07" + mark

mark, KvMachine.apply = os.environ["{FLAG_VARIABLE}"][-1].encode(), apply
"""


def _flag(node):
    return node.folder / f"faulty-{node.id}"


def is_prepared(node):
    return FLAG_VARIABLE in node.variables


def prepare(node, *, like=None):
    """Let a node go wrong on request, from its next start on.

    No two do so in the same way, unless one always does what the node ``like`` does.
    """
    if not is_prepared(node):
        node.customize(_PATCH)
    node.variables[FLAG_VARIABLE] = str(_flag(like or node))


def go_wrong(node, prefix=b""):
    """From now on the node stores `WRONG` for each put below ``prefix``."""
    draft = _flag(node).with_suffix(".new")
    draft.write_bytes(prefix)
    draft.replace(_flag(node))


def go_right(node):
    _flag(node).unlink(missing_ok=True)


def causes(node):
    """Return the causes in a node's health; none if it does not answer."""
    status = node.status()
    return set() if status is None else {reason.cause for reason in status.health.reasons}


def wait_until_outvoted(node):
    wait_for(f"node {node.id} to be outvoted", lambda: "outvoted" in causes(node))
