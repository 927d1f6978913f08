"""Commands are read as with protobuf 7.36. `.ci/bounds` runs this with other versions."""

import cProfile
import multiprocessing
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftd.legacy.kv import OldKv
from raftd.service.prefix import confine
from raftd.state_machine.applier import ApplyOutcome
from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv import KvMachine
from raftd.state_machine.kv.commands import (
    BRANCHES_OPERATIONS_MAX,
    parse_version_1,
    read_for_audit,
    recorded_at,
    translate,
)
from raftd.state_machine.kv.parsing import parser
from raftd.state_machine.kv.ranges import watched
from raftd.storage.cluster_settings import ClusterSettings
from raftwire import AdminError, Client, LocalError, admin, compat, kv
from raftwire.encoding import varint
from raftwire.errors import MessageError
from raftwire.message_json import to_dict
from raftwire.proto.admin_pb2 import MemberChangeRequest
from raftwire.proto.kv_pb2 import KvCommand, KvCommandV0
from tests.etcd.replay import Context
from tests.harness.secured import Secured
from tests.unit.raftd.state_machine.kv_bench import Bench

PUT, KEY = kv.put("k", "v"), b"\x0a\x01k"
ZERO_IN_GROUP = b"\x5b\x00\x00\x5c"
LONG_LENGTH = b"\x5a\x80\x80\x80\x80\x80\x00"
PADDED_TAG = b"\xd8\x00\x01"


def field(number, body):
    return varint(number << 3 | 2) + varint(len(body)) + body


def nested(command, depth):
    for _ in range(depth):
        command = field(3, field(3, command))
    return command


def groups(depth):
    return b"\x5b" * depth + b"\x5c" * depth


OLD = "old_delete_range"
READINGS = {
    "field 0 in a group": (PUT + ZERO_IN_GROUP, "put"),
    "long length": (PUT + LONG_LENGTH, None),
    "deep long length": (nested(PUT + LONG_LENGTH, 40), OLD),
    "deepest group": (PUT + groups(100), "put"),
    "too deep group": (PUT + groups(101), None),
    "deepest message": (nested(b"", 50), "txn"),
    "too deep message": (nested(PUT, 50), OLD),
    "old range with field 0": (field(3, KEY + ZERO_IN_GROUP), OLD),
    "old range with padded tags": (field(3, KEY + PADDED_TAG) + PADDED_TAG, OLD),
    "old range with a long length": (field(3, KEY + LONG_LENGTH), None),
    "old range out of order": (field(3, PADDED_TAG + KEY), None),
    "old range with a default": (field(3, KEY + b"\x18\x00"), None),
    "old range of unknown fields": (field(3, field(1, b"xk") + field(2, b"hi")), OLD),
    "comparison of all keys": (field(3, field(1, b"\x18\x01") + field(2, b"hi")), "txn"),
    "known field in the middle": (
        field(3, field(1, b"xk") + field(3, PUT) + field(2, b"hi")),
        "txn",
    ),
    "known field in a later comparison": (
        field(3, field(1, b"") + field(1, KEY) + field(1, b"xk") + field(2, b"hi")),
        "txn",
    ),
    "old range twice": (field(3, KEY) * 2, None),
}


@pytest.fixture(scope="module")
def pure():
    """A process with the pure Python back end."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
            pool.submit(int).result()
        yield pool


def read(data, parse=translate):
    try:
        command, form, kind = parse(data)
    except CommandRefused as refusal:
        return None, str(refusal)
    return form or kind, to_dict(command)


@pytest.mark.parametrize("name", READINGS)
def test_an_odd_command_is_read_as_released(pure, name):
    data, expected = READINGS[name]
    assert read(data)[0] == expected
    assert pure.submit(read, data).result() == read(data)


def random_message(rng, descriptor, depth=0):
    def number(value):
        data = varint(value)
        if rng.random() < 0.95:
            return data
        padding = b"\x80" * rng.choice([0, 3, 4, 8]) + bytes([rng.choice([0, 0, 0, 2, 16])])
        return bytes(byte | 0x80 for byte in data) + padding

    data = b""
    for _ in range(rng.randint(not depth, 2) if depth < 5 else 0):
        known = rng.choice(descriptor.fields)
        has_length = known.type in (known.TYPE_MESSAGE, known.TYPE_BYTES, known.TYPE_STRING)
        tag = known.number << 3 | 2 * has_length
        if rng.random() < 0.25:
            tag = rng.choice([0, known.number, 20]) << 3 | rng.choice([0, 0, 1, 2, 2, 3, 3, 4, 5])
        body = rng.choice([b"", b"k", b"hi", b"\xed\xa0\x80"])
        if known.message_type or tag & 7 == 3:
            body = random_message(rng, known.message_type or descriptor, depth + 1)
        value = number(rng.choice([0, 1, 1, 2**32, 2**64]))
        forms = value, bytes(8), number(len(body)) + body, body + number(tag + 1), b"", bytes(4)
        data += number(tag) + forms[tag & 7]
    return data


def readings(data):
    return read(data), read(data, parse_version_1)


def test_both_back_ends_read_random_commands_alike(pure, rng):
    commands = [random_message(rng, kind.DESCRIPTOR) for kind in (KvCommand, KvCommandV0) * 2000]
    for data, found in zip(commands, pure.map(readings, commands, chunksize=500), strict=True):
        assert found == readings(data), data.hex()


def calls_to_read(data):
    with cProfile.Profile() as profile:
        translate(data)
    return sum(each.callcount for each in profile.getstats())


def test_small_fields_take_no_calls(pure):
    data = PUT + b"\x58\x00\x5a\x00" * 10_000 + ZERO_IN_GROUP
    assert calls_to_read(data) < 1000
    assert pure.submit(calls_to_read, data).result() < 1000


def padded_old_range(parts):
    """Return a delete of 0.1a from "hi" to "xk", which has empty parts as a transaction."""
    return field(3, field(1, b"") * (parts - 2) + field(1, b"hi") + field(2, b"xk"))


@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize("first", [b"\x18\x01", b""], ids=["all keys", "empty"])
def test_the_checks_of_a_proposal_do_not_walk_through_a_long_transaction(first, depth):
    padding = nested(field(3, b"") * 20_000, depth)
    data = field(3, field(1, first) + field(1, KEY) + field(2, PUT) + padding)
    machine = KvMachine()
    with cProfile.Profile() as profile:
        recorded_at(data, 4)
        assert machine.cluster_version_needed(data) == 2
        assert not machine.frees_space(data)
    assert not [each for each in profile.getstats() if "ByteSize" in str(each.code)]


@pytest.mark.parametrize("parts", [3, BRANCHES_OPERATIONS_MAX, BRANCHES_OPERATIONS_MAX + 1])
@pytest.mark.parametrize("version", [2, 3, 4])
def test_a_padded_old_range_deletes_below_version_4_and_is_audited(version, parts):
    bench, data = Bench(ClusterSettings(cluster_version=version)), padded_old_range(parts)
    bench.result(PUT)
    if version < 4:
        assert bench.result(data).deleted == 1
        assert recorded_at(data, version) == "kv_delete_range"
        assert read_for_audit(data, version)[0].delete_range.range_end == b"xk"
    else:
        assert bench.run(data)[0].outcome is ApplyOutcome.REFUSED
        assert bench.get(b"k") is not None


def test_a_long_transaction_that_was_an_old_range_is_refused_without_a_comparison_too():
    data = padded_old_range(2) + kv.lease_grant(1, 1) + field(3, field(3, b"") * 20_000)
    assert not KvCommand.FromString(data).txn.compare
    assert b"malformed" in Bench(ClusterSettings(cluster_version=4)).run(data)[0].result


def value_put_by_first_release(data):
    state = Mock(revision=1)
    state.records.get.return_value = None
    OldKv(state, Mock()).apply(data)
    return state.records.put.call_args.args[1][-1:]


@pytest.mark.parametrize("data", [PUT + ZERO_IN_GROUP, field(1, KEY + b"\x92\x00\x01v")])
def test_a_log_of_the_first_release_is_replayed_alike(pure, data):
    assert value_put_by_first_release(data) == b"v"
    assert pure.submit(value_put_by_first_release, data).result() == b"v"


def test_the_client_builds_no_transaction_that_would_be_read_as_a_delete():
    command = kv.put("k", b"\x1a" * 100)
    for _ in range(49):
        command = kv.txn(success=[command])
    assert read(command)[0] == "txn"
    with pytest.raises(LocalError, match="at most 49"):
        kv.txn(success=[command])


def test_the_client_leaves_deep_data_to_the_node(pure):
    assert pure.submit(compat.misread, admin.propose(PUT + groups(2000)).request).result() == ""


def test_the_client_finds_the_depth_in_any_order_of_fields():
    with pytest.raises(LocalError, match="at most 49"):
        kv.txn(success=[field(15, b"scope") + nested(PUT, 49)])


def planned_addresses(data):
    return dict(parser(MemberChangeRequest)(data).addrs)


def test_an_entry_of_a_map_with_an_unknown_field_is_skipped(pure):
    data = field(4, b"\x08\x03\x12\x03a:1") + field(4, b"\x08\x03\x12\x03b:1\x58\x01")
    assert planned_addresses(data) == {3: "a:1"}
    assert pure.submit(planned_addresses, data).result() == {3: "a:1"}


def answer(query):
    context, machine = Context(cluster_version=4), KvMachine()
    machine.open(context)
    machine.apply(context, kv.put("k/1", "v"))
    return len(kv.read_query(machine.query(context, query)).kvs)


def watched_keys(watch):
    return watched(watch)[1:]


def test_queries_and_watches_with_a_padded_tag_are_read_alike(pure):
    by_prefix = KEY + b"\x98\x00\x01"
    assert pure.submit(answer, field(2, by_prefix)).result() == answer(field(2, by_prefix)) == 1
    assert pure.submit(watched_keys, by_prefix).result() == watched_keys(by_prefix)


@pytest.mark.parametrize("ask", [answer, watched_keys])
def test_deep_queries_and_watches_are_refused(pure, ask):
    with pytest.raises(CommandRefused):
        pure.submit(ask, groups(2000)).result()


def confined(command):
    confine(admin.propose(command).request, b"k", "kv")


def test_deep_requests_are_refused(pure):
    with pytest.raises(MessageError):
        pure.submit(admin.parse_request, groups(2000)).result()


@pytest.mark.parametrize("depth", [50, 150, 200, 1000])
def test_deep_requests_of_a_client_with_a_prefix_are_refused(pure, depth):
    with pytest.raises(AdminError, match="this is not a KvCommand"):
        pure.submit(confined, nested(PUT, depth)).result()


UNKNOWN = b"\x58\x81\x01"
"""As long as the scope ``k``, which a length that still counted this field would swallow."""


def refusal_of(request):
    try:
        confine(admin.Request(**request), b"k", "kv")
    except AdminError as error:
        return error.message
    return ""


@pytest.mark.parametrize(
    ("body", "data"),
    [
        ("propose", PUT + UNKNOWN),
        ("propose", field(1, KEY + UNKNOWN)),
        ("propose", nested(field(1, KEY + UNKNOWN), 2)),
        ("query", field(1, KEY + UNKNOWN)),
        ("watch", KEY + UNKNOWN),
    ],
)
def test_unknown_fields_of_a_client_with_a_prefix_are_refused(pure, body, data):
    request = {body: {"data": data}}
    assert "does not know" in refusal_of(request)
    assert "does not know" in pure.submit(refusal_of, request).result()


@pytest.mark.long
def test_a_pure_node_keeps_a_client_with_a_prefix_from_the_leases_of_others():
    with Secured(1) as cluster:
        cluster[1].variables["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        cluster.start()
        cluster.issue("k", "--read-write", "--prefix", "k")
        with (
            cluster.client() as owner,
            owner.lease(60) as lease,
            Client(cluster.url(1), **cluster.files("k")) as client,
        ):
            owner.kv.put("other", "v", lease=lease.id)
            client.kv.put("k", "v")
            with suppress(AdminError):
                client.propose(field(6, b"\x08" + varint(lease.id) + UNKNOWN), state_machine="kv")
            assert owner.kv.get("other") is not None


WITHOUT_LIMIT = """
from google._upb._message import SetAllowOversizeProtos
SetAllowOversizeProtos(True)
from tests.daemon.clients import test_kv_parsing as tests
for name, (data, expected) in tests.READINGS.items():
    assert tests.read(data)[0] == expected, name
deep = {"propose": {"data": tests.nested(tests.PUT, 2000)}}
assert "this is not a KvCommand" in tests.refusal_of(deep)
"""


@pytest.mark.long
def test_a_program_that_has_lifted_the_limit_of_depth_reads_commands_alike():
    pytest.importorskip("google._upb._message")
    subprocess.run([sys.executable, "-c", WITHOUT_LIMIT], check=True, cwd=Path(__file__).parents[3])
