"""Translates etcd's requests about keys to commands of ``kv``, and its pairs back."""

from typing import Final

from raftd.etcd import errors
from raftd.etcd.errors import EtcdError, invalid
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.state_machine.kv.records import META_BYTES, unpack_meta
from raftd.state_machine.kv.txn import TXN_COMMANDS_MAX, too_many_operations
from raftwire.proto import kv_pb2 as kv

TXN_DEPTH_MAX: Final = 8
"""Transactions inside each other."""

_UINT64_MAX: Final = 2**64 - 1
_COMPARED: Final = ("version", "create_revision", "mod_revision", "value", "lease")
"""The field of a comparison, by its target."""
_RELATIONS: Final = {
    number: getattr(kv.KvCompare, name) for name, number in pb.Compare.CompareResult.items()
}
"""The relation of ``kv``, by the result that etcd's comparison names."""
_SORT_OPTIONS: Final = {
    "sort_order": pb.RangeRequest.SortOrder.values(),
    "sort_target": pb.RangeRequest.SortTarget.values(),
}
_DESCEND: Final = pb.RangeRequest.DESCEND


def lease_id(number: int) -> int:
    """Return etcd's signed id of a lease as ``kv`` has it; no lease has a negative one."""
    return number & _UINT64_MAX


def put(request: pb.PutRequest, wanted: kv.KvPut) -> None:
    """Translate a request into ``wanted``."""
    if not (key := request.key):
        raise EtcdError(*errors.NO_KEY)
    wanted.key = key
    wanted.value = request.value
    if lease := request.lease:
        wanted.lease = lease_id(lease)
    if request.prev_kv:
        wanted.prev_kv = True
    if request.ignore_value:
        if request.value:
            raise invalid("etcdserver: value is provided")
        wanted.ignore_value = True
    if request.ignore_lease:
        if lease:
            raise invalid("etcdserver: lease is provided")
        wanted.ignore_lease = True


def delete_range(request: pb.DeleteRangeRequest, wanted: kv.KvDeleteRange) -> None:
    """Translate a request into ``wanted``."""
    if not request.key:
        raise EtcdError(*errors.NO_KEY)
    wanted.key, wanted.range_end, wanted.prev_kv = request.key, request.range_end, request.prev_kv


def range_(request: pb.RangeRequest, wanted: kv.KvRange) -> None:
    """Translate a request into ``wanted``; a negative number means the same as 0."""
    if not request.key:
        raise EtcdError(*errors.NO_KEY)
    for field, value in request.ListFields():
        name = field.name
        if name in _SORT_OPTIONS and value not in _SORT_OPTIONS[name]:
            raise invalid("etcdserver: invalid sort option")
        if name == "sort_order":
            wanted.descending = value == _DESCEND
        elif name == "limit":
            wanted.limit = min(max(value, 0), 2**32 - 1)
        elif name != "serializable":
            setattr(wanted, name, max(value, 0) if type(value) is int else value)
    if request.max_mod_revision < 0 or request.max_create_revision < 0:
        wanted.min_mod_revision = _UINT64_MAX  # No pair is within such a bound.


def txn(request: pb.TxnRequest, wanted: kv.KvTxn) -> None:
    """Translate a request into ``wanted``."""
    if _length(request, 1) > 2 * TXN_COMMANDS_MAX:  # Only one of two branches counts.
        raise too_many_operations()
    _txn(request, wanted)


def _length(request: pb.TxnRequest, depth: int) -> int:
    """Return the steps and comparisons in all branches, or enough of them to refuse."""
    if depth > TXN_DEPTH_MAX:
        raise invalid(f"at most {TXN_DEPTH_MAX} transactions can be inside each other")
    length = len(request.compare) + len(request.success) + len(request.failure)
    if length > 2 * TXN_COMMANDS_MAX:
        return length
    for step in request.success[:] + request.failure[:]:
        if step.HasField("request_txn"):
            length += _length(step.request_txn, depth + 1)
            if length > 2 * TXN_COMMANDS_MAX:
                break
    return length


def _txn(request: pb.TxnRequest, wanted: kv.KvTxn) -> None:
    wanted.SetInParent()
    for compare in request.compare[:]:  # A slice iterates faster than protobuf's container.
        _compare(compare, wanted.compare.add())
    for steps, branch in ((request.success, wanted.success), (request.failure, wanted.failure)):
        for step in steps[:]:
            kind, command = step.WhichOneof("request"), branch.add()
            if kind == "request_put":
                put(step.request_put, command.put)
            elif kind == "request_delete_range":
                delete_range(step.request_delete_range, command.delete_range)
            elif kind == "request_range":
                range_(step.request_range, command.range)
                command.range.exact_count = True
            elif kind == "request_txn":
                _txn(step.request_txn, command.txn)
            else:
                raise invalid(
                    "a step of a transaction is one of request_put, request_delete_range,"
                    " request_range, request_txn"
                )


def _compare(compare: pb.Compare, wanted: kv.KvCompare) -> None:
    if not compare.key:
        raise EtcdError(*errors.NO_KEY)
    if not (0 <= compare.target < len(_COMPARED) and compare.result in _RELATIONS):
        raise invalid("a comparison has an unknown target or result")
    wanted.key, wanted.range_end = compare.key, compare.range_end
    name = _COMPARED[compare.target]
    value, relation = getattr(compare, name), _RELATIONS[compare.result]
    if name != "value" and value < 0:
        # Every number of a pair is greater, so this holds always or never.
        always = relation in (kv.KvCompare.GREATER, kv.KvCompare.NOT_EQUAL)
        value, relation = _UINT64_MAX if always else 0, kv.KvCompare.LESS
    wanted.relation = relation
    setattr(wanted, name, value)


def copy_pair(found: kv.KeyValue, pair: pb.KeyValue) -> None:
    """Set etcd's ``pair`` to one of ``kv``."""
    pair.key, pair.value, pair.lease = found.key, found.value, found.lease
    pair.create_revision, pair.mod_revision = found.create_revision, found.mod_revision
    pair.version = found.version


def fill_pair(stored: bytes, record: bytes, pair: pb.KeyValue, *, keys_only: bool = False) -> None:
    """Set etcd's ``pair`` to a stored one."""
    pair.key = stored[1:]
    pair.create_revision, pair.mod_revision, pair.version, pair.lease = unpack_meta(record)
    if not keys_only:
        pair.value = record[META_BYTES:]
