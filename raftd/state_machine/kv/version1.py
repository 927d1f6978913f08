"""Transactions at cluster version 1, whose results must stay those of release 0.1b."""

from itertools import islice

from raftd.state_machine.interface import ApplyContext
from raftd.state_machine.kv import work
from raftd.state_machine.kv.ranges import (
    PAGE_BYTES_MAX,
    PAGE_PAIRS_MAX,
    SORT_KEYS,
    is_sorted,
    span_of,
)
from raftd.state_machine.kv.records import META_BYTES, fill
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.txn import DELETE_KEYS_MAX, Store, Transaction, check_range
from raftwire.proto import kv_pb2 as pb


class Version1Transaction(Transaction):
    """A transaction whose ranges share one page, and are cut at its end."""

    def __init__(self, store: Store, context: ApplyContext, meter: work.Meter) -> None:
        super().__init__(store, context, meter)
        self._pairs_left, self._bytes_left = PAGE_PAIRS_MAX, PAGE_BYTES_MAX
        self._looks_left = DELETE_KEYS_MAX

    def _range(self, wanted: pb.KvRange, page: pb.KvQueryResult) -> None:
        bounds = check_range(wanted)
        if is_sorted(wanted):
            for _ in self._scan_stored(*bounds, "changed"):
                pass
        else:
            for pair in islice(self._stored.scan(*bounds), max(self._looks_left, 1)):
                self._looks_left -= 1
                self._charge_read(*pair)
        page.SetInParent()
        if wanted.count_only:
            page.MergeFrom(self._count(wanted))
        else:
            self._fill(wanted, page)
        if page.more and not page.count:
            page.count = self._count(wanted).count
        self._counts_left -= page.count
        self._pairs_left -= len(page.kvs)
        self._bytes_left -= sum(len(pair.key) + len(pair.value) for pair in page.kvs)

    def _count(self, wanted: pb.KvRange) -> pb.KvQueryResult:
        result = pb.KvQueryResult()
        for stored, _ in self._scan(*span_of(wanted)):
            if result.count == self._counts_left:
                result.more = True
                return result
            result.count += 1
            result.next = stored[1:]
        result.next = b""
        return result

    def _fill(self, wanted: pb.KvRange, page: pb.KvQueryResult) -> None:
        pairs_max = self._pairs_left if self._bytes_left > 0 else 0
        limit = min(wanted.limit or pairs_max, pairs_max)
        left, last = PAGE_BYTES_MAX, wanted.after
        found = self._scan(*span_of(wanted))
        if is_sorted(wanted):
            found = iter(
                sorted(found, key=SORT_KEYS[wanted.sort_target], reverse=wanted.descending)
            )
        for stored, record in found:
            left -= len(stored) + (0 if wanted.keys_only else len(record) - META_BYTES)
            if len(page.kvs) == limit or (page.kvs and left < 0):
                page.more, page.next = True, last
                break
            last = stored[1:]
            fill(page.kvs.add(), last, record[:META_BYTES] if wanted.keys_only else record)

    def _charge_copy(self, stored: bytes, record: bytes) -> None:
        if self._answer_bytes and self._answer_bytes + len(record) > PAGE_BYTES_MAX:
            raise refused(
                Reason.ANSWER_TOO_LARGE,
                "the previous pairs are too many to be returned or kept, so that nothing was"
                " changed; do not ask for them, or use fewer keys",
            )
        self._answer_bytes += len(record)
