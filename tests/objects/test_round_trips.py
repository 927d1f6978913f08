"""A value that is read and written back loses nothing, whichever release each process has."""

import dataclasses
import subprocess
import sys
import tempfile
from contextlib import contextmanager

import pytest

import raftd
from raftctl.ports import free_port
from raftd.objects.apply.queries import ASK_AGAIN, Queries
from raftd.objects.format import classes
from raftd.state_machine.interface import CommandRefused
from raftwire.errors import AdminError, Outcome
from tests.objects.changes import round_trips
from tests.repo.tree import ROOT

pytestmark = pytest.mark.usefixtures("declared")


@pytest.fixture
def place():
    with tempfile.TemporaryDirectory() as directory:  # Short enough for a socket.
        yield directory, f"127.0.0.1:{free_port()}"


def declare(release):
    classes.BY_TYPE.clear()
    classes.BY_NAME.clear()
    return round_trips.declare(is_newer=release == "newer")


@contextmanager
def running(kind, place, release):
    """Yield the object of a node, or of a client whose node has the other release."""
    modules, root = declare(release), round_trips.Root()
    if kind is not raftd.ObjectClient:
        with round_trips.node_of(kind, root, *place) as node:
            if kind is raftd.BlockingNode:
                node.ready()
            yield root, modules
        return
    other = "older" if release == "newer" else "newer"
    command = [sys.executable, "-m", round_trips.__name__, other, *place]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
        assert node.stdout.readline() == b"ready\n"
        with kind(f"{place[0]}/socket") as client:
            yield client.connect(root, "root"), modules


@pytest.mark.sample(1)
@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    ("kind", "release"),
    [
        (raftd.BlockingNode, "older"),
        (raftd.SharedNode, "older"),
        (raftd.ObjectClient, "older"),
        (raftd.ObjectClient, "newer"),
    ],
)
def test_every_kind_of_class_by_every_way_out_and_every_copy(place, kind, release):
    with running(raftd.BlockingNode, place, "older"):
        pass  # A field that tells the items of a set apart may go only in a rollback.
    with running(raftd.BlockingNode, place, "newer") as (root, modules):
        root.held["all"] = {name: round_trips.originals(each) for name, each in modules.items()}
        root.fetch.options(idempotency_key="first")()
    with running(kind, place, release) as (root, modules):
        # An argument with another value than the default needs the field on all members.
        refused = round_trips.write_back(root, modules, may_be_refused=release == "newer")
        assert round_trips.wrong(refused, modules) == []
    with running(raftd.BlockingNode, place, "newer") as (root, modules):
        assert round_trips.wrong(root.written.copy(), modules) == []
        assert len(root.written) + len(refused) == 12 * len(modules) * len(round_trips.COPIES)


@contextmanager
def queue_of(place, *fields):
    """Run a node whose class has these further fields; yield its queue and that class."""
    classes.BY_TYPE.clear()
    job = raftd.storable(dataclasses.make_dataclass("Job", ["a", *fields]))
    root = round_trips.Root()
    with round_trips.node_of(raftd.BlockingNode, root, *place) as node:
        node.ready()
        yield root.queue, job


def test_a_repeated_result_has_the_first_default_of_a_later_field(place):
    with queue_of(place) as (queue, job):
        queue.put(job(1))
        queue.get.options(idempotency_key="get")()
    for default in (2, 3):
        with queue_of(place, ("b", int, default)) as (queue, job):
            assert queue.get.options(idempotency_key="get")() == job(1, 2)


@pytest.fixture
def fetches(monkeypatch):
    """The requests for schemas so far, and the reasons for which to refuse the next ones."""
    requests, reasons, original = [], [], Queries.answer

    def answer(self, request):
        if b"@recorded" in request:
            requests.append(request)
            if reasons:
                raise CommandRefused("not now", reason=reasons.pop(0))
        return original(self, request)

    monkeypatch.setattr(Queries, "answer", answer)
    return requests, reasons


def test_a_client_fetches_the_schemas_once_for_each_change(place, fetches):
    with raftd.ObjectClient(f"{place[0]}/socket") as client:
        remote = client.connect(round_trips.Root(), "root").queue
        for count, fields in ((1, []), (1, []), (2, [("b", int, 2)])):
            with queue_of(place, *fields) as (queue, job):
                queue.put(job(1))
                assert [remote[0], *remote.copy(), remote.get()] == [job(1)] * 3
                assert len(fetches[0]) == count


def test_a_result_is_not_lost_if_the_schemas_cannot_be_fetched(place, fetches):
    fetches[1].extend([ASK_AGAIN, "other"])
    with queue_of(place) as (queue, job), raftd.ObjectClient(f"{place[0]}/socket") as client:
        queue.put(job(1))
        remote = client.connect(round_trips.Root(), "root").queue
        with pytest.raises(AdminError) as raised:
            remote.get()
        assert (raised.value.outcome, len(fetches[0])) == (Outcome.UNKNOWN, 2)
        key = raised.value.details["idempotency_key"]
        assert remote.get.options(idempotency_key=key)() == job(1)
