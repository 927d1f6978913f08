"""A worker of a SharedNode has other classes than the process that still runs the node."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

from raftctl.ports import free_port
from tests.harness.processes import environment, wait_for

_WORKER = """
import asyncio, dataclasses, sys, raftd

Job = raftd.storable(dataclasses.make_dataclass("Job", {fields}), renamed={renamed})
jobs = raftd.ReplicatedDict()
objects = {{name: raftd.ReplicatedDict() for name in {added}}} | {{"jobs": jobs}}
node = raftd.SharedNode(
    1, data_dir="data", objects=objects, election_timeout=0.2, heartbeat=0.02, **{where}
)
async def gather(calls):
    await asyncio.gather(*calls)
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""
_USES = "jobs.set('a', Job('x'))", "jobs['a']", "asyncio.run(jobs.set.aio('a', Job('x')))"
_WITH_TAGS = "['name', ('tags', list, dataclasses.field(default_factory=lambda: ['new']))]"


@pytest.fixture
def worker(tmp_path_factory):
    folder, address = tmp_path_factory.mktemp("w"), f"127.0.0.1:{free_port()}"

    def start(fields, renamed=None, joins=False, added=(), **options):
        where = {"join": [address], "listen": address} if joins else {"peers": {1: address}}
        where |= options
        source = _WORKER.format(fields=fields, renamed=renamed, where=where, added=added)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen(
            [sys.executable, "-c", source], cwd=folder, env=environment(), **pipes
        )
        stack.enter_context(process)
        stack.callback(process.kill)

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        return evaluate

    with ExitStack() as stack:
        yield start


@pytest.fixture
def host(worker):
    host = worker(["name"])
    assert host("node.start(), jobs.set('a', Job('tea')), node.is_host") == "(None, None, True)"
    return host


@pytest.mark.sample(1)
@pytest.mark.parametrize("options", [{}, {"joins": True}, {"added": ["users"]}])
def test_a_refused_change_neither_reads_nor_writes(worker, host, options):
    renamed = worker(["title"], **options)
    # A loaded machine may take longer to answer than start() waits.
    renamed("setattr(raftd.objects.client, '_CHECK_SECONDS', 30)")
    for expression in ("node.start()", *_USES):
        answer = renamed(expression)
        assert answer.startswith("CannotApply"), expression
        assert "renamed={'title': 'name'}" in answer
    assert host("jobs['a']") == "Job(name='tea')"


@pytest.mark.long
def test_it_is_refused_at_its_first_use_if_the_node_does_not_answer_in_time(worker, host):
    renamed, pid = worker(["title"]), int(host("__import__('os').getpid()"))
    os.kill(pid, signal.SIGSTOP)
    os.waitpid(pid, os.WUNTRACED)
    assert renamed("node.start()") == "None"
    os.kill(pid, signal.SIGCONT)
    assert [renamed(each).partition("(")[0] for each in _USES] == ["CannotApply"] * 3


@pytest.mark.long
def test_a_safe_change_serves_at_once(worker, host):
    renamed = worker(["title"], {"title": "name"})
    assert renamed("node.start(), jobs['a'], node.is_host") == "(None, Job(title='tea'), False)"
    renamed("jobs.set('a', Job('milk'))")
    assert host("jobs['a']") == "Job(name='milk')"


@pytest.mark.long
def test_a_new_field_is_not_stored_as_an_attribute(worker, host):
    new = worker(_WITH_TAGS)
    new("node.start()")
    for expression in *_USES[::2], "jobs.set('a', value=[{1: Job('x', ['own'])}])":
        assert "node 1 lacks Job.tags" in new(expression)
    assert host("vars(jobs['a']), node.close()") == "({'name': 'tea'}, None)"
    assert new("jobs.set('a', Job('x')), jobs['a'].tags, node.is_host") == "(None, ['new'], True)"


@pytest.mark.long
def test_a_client_with_a_new_field_repeats_a_call_from_before_the_schema(worker):
    host, new = worker(["name"], max_cluster_version=3, admin_socket="s"), worker(_WITH_TAGS)
    host("node.start()")
    new("(own := raftd.ObjectClient('s').connect(raftd.ReplicatedDict(), 'jobs')) is None")
    once = "own.set.options(idempotency_key='once')('a', Job('x'))"
    assert new(once) == "None"
    host("jobs.clear(), node.close()")
    worker(["name"], admin_socket="s")("node.start()")
    wait_for("the schema", lambda: "lacks Job.tags" in new("own.set('b', Job('x'))"))
    assert new(f"{once}, 'a' in own") == "(None, False)"


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [3, 4])
def test_the_check_of_fields_keeps_the_order_of_concurrent_calls(worker, version):
    host, client = (worker(["name"], max_cluster_version=version) for _ in range(2))
    host("node.start()")
    client("node.start(), jobs.clear()")
    client("asyncio.run(gather(jobs.set.aio(k, Job('x') if k % 2 else k) for k in range(8)))")
    assert host("''.join(jobs)") == "01234567"
