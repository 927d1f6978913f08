"""Every command of ``kv`` has a row, and nothing new reaches members that would misread it."""

import json

import pytest

from raftd.state_machine.kv.commands import version_needed
from raftd.state_machine.kv.kinds import KINDS, Allowed, known_at
from raftwire.proto.kv_pb2 import KvCommand
from tests.releases import FOURTH, RECORDED, SECOND, THIRD

FIELDS = KvCommand.DESCRIPTOR.oneofs_by_name["command"].fields
# Cluster version 1 ignores it on every release; tests/etcd/test_kv_version_1.py shows that.
IGNORED = {"raftwire.kv.KvRange.exact_count"}


def test_every_command_has_a_row():
    assert {field.name for field in FIELDS} == KINDS.keys()


def test_a_command_for_clients_with_a_prefix_names_its_keys_as_the_gate_expects():
    for field in FIELDS:
        if KINDS[field.name].allowed is Allowed.KEYS and field.name != "txn":
            names = field.message_type.fields_by_name
            assert "key" in names
            assert "range_end" not in names or field.name in ("range", "delete_range")


def commands_with_one_field():
    """Yield each field of each kind, with a command in which only that one is set."""
    for kind in FIELDS:
        yield kind, KvCommand(**{kind.name: {}})
        for field in kind.message_type.fields:
            if field.message_type is None:
                default = field.default_value
                value = ["x"] if isinstance(default, list) else type(default)(1)
                yield field, KvCommand(**{kind.name: {field.name: value}})


@pytest.mark.parametrize(("release", "version"), [(SECOND, 1), (THIRD, 2), (FOURTH, 3)])
def test_what_a_release_does_not_know_waits_for_a_later_cluster_version(release, version):
    known = json.loads((RECORDED / release / "surface" / "protobuf.json").read_text())
    assert "raftwire.kv.KvCommand 1" in known
    for field, command in commands_with_one_field():
        new = f"{field.containing_type.full_name} {field.number}" not in known
        if new and field.full_name not in IGNORED:
            inside = KvCommand(txn={"success": [command]})
            assert version_needed(inside.SerializeToString()) > version, field.full_name


def test_a_kind_is_unknown_to_members_below_its_cluster_version():
    assert [known_at(version, "cas") for version in (1, 2)] == [None, "cas"]
