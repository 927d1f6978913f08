"""A request at which a user's state machine fails gets an answer, and harms nothing else."""

import json
import logging

import pytest

import raftd
from raftwire import AdminError, Client, Code
from tests.harness.processes import DEADLINE, wait_for

HALF_EMOJI = json.loads(r'"\ud83d"')


class Textless(Exception):
    def __str__(self):
        return self.args[0]


class TextlessRefusal(Textless, raftd.CommandRefused):
    pass


class Echo(raftd.StateMachine):
    name = "echo"

    def apply(self, context, command):
        return command


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (raftd.CommandRefused(f"no {HALF_EMOJI}", reason=HALF_EMOJI), Code.REFUSED, r"no \ud83d"),
        (ValueError(HALF_EMOJI), Code.INTERNAL, r"ValueError: \ud83d"),
        (TextlessRefusal(404), Code.INTERNAL, "TypeError"),
        (Textless(404), Code.INTERNAL, "Textless"),
        # Not to be taken for the end of the client's own connection.
        (ConnectionRefusedError("no database"), Code.INTERNAL, "no database"),
    ],
)
def test_a_read_is_answered_whatever_the_text_of_its_error(start, error, code, text):
    class Failing(Echo):
        def query(self, reader, request):
            raise error

        def changes(self, reader, request, position):
            raise error

    cluster = start(Failing)
    with Client(str(cluster.socket(1)), timeout=DEADLINE, retries=False) as client:
        for read in (
            lambda: client.query(b""),
            lambda: client.query(b"", consistency="stale"),
            lambda: next(client.watch(b"", timeout=DEADLINE)),
        ):
            with pytest.raises(AdminError) as failed:
                read()
            assert failed.value.code == code
            assert text in failed.value.message
    assert cluster.node(1).failure is None


def test_a_lacking_feature_that_the_client_names_does_not_break_the_status(start):
    class Lacking(Echo):
        def lacks(self, command, features):
            return json.loads(command)

    client = start(Lacking).node(1).client
    with pytest.raises(AdminError, match=r"lacks \\ud83d"):
        client.propose(json.dumps(HALF_EMOJI).encode())
    assert "code_missing" in {reason.cause for reason in client.status().health.reasons}


@pytest.mark.parametrize("command", [b"{}", b'{"verb": ["a"]}'])
def test_a_command_that_cannot_be_named_is_answered_and_logged(start, caplog, command):
    class Recording(Echo):
        def recorded(self, command):
            return json.loads(command)["verb"]

    caplog.set_level(logging.INFO, "raftd")
    assert start(Recording).node(1).client.propose(command).result == command
    wait_for("the audit line", lambda: "verb=propose " in caplog.text)


def test_a_malformed_command_does_not_stop_a_leader_whose_disk_is_full(start):
    class Deleting(Echo):
        def frees_space(self, command):
            return json.loads(command)["verb"] == "delete"

    cluster = start(Deleting, 3, min_free_disk=2**40 * 1000)
    nodes = [cluster.node(node_id) for node_id in (1, 2, 3)]

    def know_that_all_are_full():
        reasons = [reason for node in nodes for reason in node.client.status().health.reasons]
        return sum(reason.cause == "writes_refused" for reason in reasons) == len(nodes) ** 2

    wait_for("the alarms", know_that_all_are_full)
    for node in nodes:
        with pytest.raises(AdminError) as refused:
            node.propose(b"{}")
        assert refused.value.code == Code.QUOTA
        assert node.propose(b'{"verb": "delete"}')
