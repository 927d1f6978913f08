"""No legal request is costly. Work is counted in calls of functions, which no load changes."""

import asyncio
import collections
import hashlib
import random
import subprocess
from contextlib import closing
from dataclasses import replace

import pytest

from raftd.consensus import persist
from raftd.state_machine.kv import paging, ranges, work
from raftwire import AdminError, kv
from raftwire.limits import KIB
from raftwire.proto import kv_pb2 as pb
from tests.costs.moves import Operation, Request
from tests.costs.search import Search, calls
from tests.costs.states import Region, State
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64
from tests.harness.processes import DEADLINE, Cluster, wait_for
from tests.releases.build import build, clean_environment

SCALE = 0.05
CALLS_MAX = 150_000
"""For a twentieth of the limit on work: as many as a delete of 2,500 keys makes."""


def region(count, *, key_bytes=8, value_bytes=0, batch=500, scattered=False, fate="kept"):
    return Region(b"b", count, key_bytes, value_bytes, batch, scattered, False, fate)


def ranges_of(repeat, **fields):
    plain = Operation("range", repeat, 0, "region", False, None, 0, 0, 0, False, "pairs")
    return replace(plain, **fields)


def request(way, *operations, unsaved=None, padding=0):
    return Request(way, operations, "operation", padding, unsaved)


@pytest.fixture
def state_of(tmp_path):
    states = []

    def make(*regions, version=3):
        states.append(State(tmp_path / str(len(states)), list(regions), version))
        return states[-1]

    yield make
    for state in states:
        state.close()


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.long) for n in range(2, 8))]
)
def test_the_search_finds_no_costly_request(tmp_path, monkeypatch, seed):
    rng = random.Random(seed)
    with closing(State.draw(rng, tmp_path / "data", 3, SCALE)) as state:
        monkeypatch.setattr(work, "COST_MAX", int(work.COST_MAX * SCALE))
        found = Search(state, calls(CALLS_MAX), SCALE / 10).run(rng, 40, enough=CALLS_MAX)
    assert found[0].cost < CALLS_MAX, (state.regions, found[0])


DELETE = ranges_of(1, kind="delete")


@pytest.mark.sample(4)
@pytest.mark.parametrize("version", [2, 3, 4])
@pytest.mark.parametrize(
    ("keys", "costly"),
    [
        (region(1500), request("txn", ranges_of(300, revision=0))),
        (region(1500), request("txn", ranges_of(300, revision=0, descending=True))),
        (region(1500), request("txn", ranges_of(300), unsaved=DELETE)),
        (region(1500), request("txn", ranges_of(300, span="gap", backwards=True), unsaved=DELETE)),
        (
            region(1500, value_bytes=400, scattered=True, fate="overwritten"),
            request("txn", ranges_of(1, revision=2)),
        ),
        (region(1), request("txn", ranges_of(1), padding=200_000)),
    ],
    ids=["created", "created reversed", "unsaved", "unsaved gaps", "replaced", "padding"],
)
def test_what_a_transaction_steps_over_is_paid_for_once(state_of, version, keys, costly):
    """Also at version 2, which refuses none of these: they may be in a log already."""
    trial = Search(state_of(keys, version=version), calls(CALLS_MAX)).trial(costly)
    assert (trial.outcome, trial.cost < CALLS_MAX) == ("applied", True)


@pytest.mark.sample(1)
@pytest.mark.parametrize("way", ["query", "steps"])
@pytest.mark.parametrize(
    ("keys", "revision"),
    [
        (region(8000, batch=200), 0),
        (region(1500, value_bytes=400, batch=300, scattered=True, fate="overwritten"), 2),
    ],
    ids=["created", "replaced"],
)
def test_a_read_at_an_earlier_revision_runs_in_steps(state_of, monkeypatch, way, keys, revision):
    monkeypatch.setattr(ranges, "PAGE_COST_MAX", 256 * KIB)
    monkeypatch.setattr(paging, "REWIND_STEPS_MAX", 1)
    search = Search(state_of(keys), calls(CALLS_MAX // 5))
    assert search.trial(request(way, ranges_of(1, revision=revision))).outcome == "read"


def test_pages_that_end_early_leave_nothing_out(state_of, monkeypatch):
    monkeypatch.setattr(ranges, "PAGE_COST_MAX", 20 * KIB)
    keys = region(40, value_bytes=400, batch=7, scattered=True, fate="overwritten")
    state = state_of(keys)
    state.fill([kv.txn(success=[kv.put(keys.key(20) + b"/%d" % n, "") for n in range(300)])])
    for count_only in (False, True):
        wanted = pb.KvRange(prefix=True, revision=state.revisions[2], count_only=count_only)
        pages = [pb.KvQueryResult(more=True)]
        while pages[-1].more:
            wanted.after = pages[-1].next
            found = state.applier.query(pb.KvQuery(range=wanted).SerializeToString())
            pages.append(pb.KvQueryResult.FromString(found))
        assert any(page.next and not (page.kvs or page.count) for page in pages)
        pairs = [(pair.key, pair.version) for page in pages for pair in page.kvs]
        assert pairs == ([] if count_only else [(keys.key(n), 1) for n in range(40)])
        assert sum(page.count for page in pages) == 40 * count_only


def test_other_reads_do_not_make_a_long_one_begin_again(state_of, monkeypatch):
    monkeypatch.setattr(paging, "REWIND_KEYS_MAX", 100)
    monkeypatch.setattr(paging, "REWIND_STEPS_MAX", 1)
    state = state_of(region(1500, value_bytes=400, batch=250))
    more = []
    for _ in range(6):
        page = state.applier.query(kv.range_("b", rev=state.revisions[0]))
        more.append(kv.read_query(page).more)
        state.applier.query(kv.get("other", rev=state.revisions[-1] - 1))
    assert more == [True] * 5 + [False]


@pytest.mark.parametrize(("version", "pinned"), [(3, "adb17b04e6fc0775"), (4, "3484c73a0d7d9040")])
def test_the_cost_is_the_same_whatever_a_member_has_saved_or_cached(state_of, version, pinned):
    """The hash pins the costs, which are part of the replicated format of a cluster version."""
    keys = region(120, value_bytes=200, batch=25, scattered=True, fate="overwritten")
    found = []
    for saves in (True, False):
        state, rng, costs = state_of(keys, version=version), random.Random(1), []
        state.machine.on_work.append(costs.append)
        for _ in range(80):
            operations = (replace(Operation.draw(rng), repeat=rng.choice((1, 7))) for _ in range(3))
            state.stage(request("txn", *operations).entry(state, 1))
            if saves:
                state.save(write=True)
                state.roll_back()
        found.append((costs, state.applier.digest))
    assert found[0] == found[1]
    assert hashlib.sha256(repr(found[0][0]).encode()).hexdigest()[:16] == pinned


def test_a_command_above_the_limit_is_refused_from_version_3_on(state_of, monkeypatch):
    old, new = state_of(region(200), version=2), state_of(region(200))
    monkeypatch.setattr(work, "COST_MAX", 20_000_000)
    command = request("txn", DELETE, ranges_of(100)).entry(old, 1)
    assert old.stage(command) == "applied"
    assert new.stage(command).startswith("the command reads and writes too much")
    assert new.machine.revision == new.revisions[-1]


def test_a_refused_answer_names_the_limit_from_version_3_on(state_of):
    keys, command = (
        region(8, value_bytes=1000 * KIB, batch=1),
        kv.txn([], [kv.look("", prefix=True)]),
    )
    assert "answer, and" in state_of(keys, version=2).stage(command)
    assert "answer (at most 7 MiB)" in state_of(keys).stage(command)


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "operation"),
    [
        (region(10_000, key_bytes=900), DELETE),
        (
            replace(region(10_000, key_bytes=100, value_bytes=10 * KIB, batch=100), leased=True),
            DELETE,
        ),
        (region(50_000, key_bytes=30, value_bytes=50), ranges_of(1)),
        (region(50_000, key_bytes=30), ranges_of(1, sort_target=pb.KvRange.MOD)),
        (region(19_000, batch=1), ranges_of(1, revision=0)),
        (region(5000), ranges_of(990, span="slice")),
    ],
)
def test_commands_at_the_other_limits_stay_legal(state_of, keys, operation):
    state = state_of(keys)
    way = "command" if operation is DELETE else "txn"
    assert state.stage(request(way, operation).entry(state, 1)) == "applied"


def test_costly_entries_that_commit_together_are_applied_in_separate_turns(short_dir, monkeypatch):
    monkeypatch.setattr(persist, "TURN_COST_MAX", work.OPERATION)

    async def run():
        async with node_in_this_loop(short_dir) as port:
            await port.post("kv/put", {"key": b64("first")})
            loop, rounds, applied = asyncio.get_running_loop(), 0, collections.Counter()

            def count_rounds():
                nonlocal rounds
                rounds += 1
                loop.call_soon(count_rounds)

            count_rounds()
            port.backend.machine.on_work.append(lambda cost: applied.update([rounds]))
            txns = [{"success": [{"request_put": {"key": b64(f"k{n}")}}]} for n in range(20)]
            answers = await asyncio.gather(*(port.post("kv/txn", txn) for txn in txns))
            assert [int(each["header"]["revision"]) for each in answers] == list(range(3, 23))
            assert max(applied.values()) <= 2

    asyncio.run(run())


@pytest.mark.long
def test_a_costly_entry_of_the_last_release_keeps_its_result():
    """0.2.0 is killed while it applies the entry, as its watchdog would do."""
    with Cluster(1) as cluster:
        node = cluster[1]
        old = [build("1d5127a").program("raftd"), "--id", "1", *node.arguments]
        old += ["--data-dir", node.data_dir, "--admin-socket", node.socket]
        with subprocess.Popen(old, env=clean_environment()) as process:
            try:
                with node.client(DEADLINE) as client:
                    first = client.kv.put("x", "", idempotency_key="first").revision
                    for command in region(19_000).puts():
                        client.kv.txn(success=[command])
                    look = pb.KvCommand(range={"key": b"b", "prefix": True, "revision": first})
                    steps = [kv.put("y", ""), *[look.SerializeToString()] * 990]
                    with pytest.raises(AdminError, match="TIMEOUT"):
                        client.kv.txn(success=steps, timeout=3)
            finally:
                process.kill()
        node.start()
        with node.client(DEADLINE) as client:
            wait_for("the node to answer", lambda: node.status() is not None)
            assert client.kv.get("y").mod_revision == first + 38 + 1
