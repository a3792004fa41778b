"""What compaction leaves of a batch, against what Kafka's own filter leaves."""

import tracemalloc

import pytest

from ottla.common.records.batch import RecordBatch
from ottla.common.records.compression import Codec
from ottla.common.records.filter import PAUSE_EVERY_BYTES, BatchRetention, filter_batches
from ottla.common.records.legacy import LegacyBatch, split_any
from ottla.common.records.record import Record
from ottla.errors import KafkaError
from tests.common.records.golden import Case, cases, hex_or_none
from tests.support.batches import batch as build_batch

CASES = cases("filter")


class ListedRetention:
    """Keeps what a case lists, batch by batch, and remembers what it was asked."""

    def __init__(self, case: Case) -> None:
        self.fates = list(case["batchRetention"])
        self.retained_offsets = set(case["retainOffsets"])
        self.visited: list[int] = []

    def check_batch(self, batch: RecordBatch | LegacyBatch) -> tuple[BatchRetention, bool]:
        fate = self.fates.pop(0) if len(self.fates) > 1 else self.fates[0]
        return BatchRetention[fate["policy"]], fate["containsMarkerForEmptyTxn"]

    def should_retain(self, batch: RecordBatch | LegacyBatch, record: Record) -> bool:
        self.visited.append(int(record.offset))
        return int(record.offset) in self.retained_offsets


def run(case: Case) -> tuple[list[bytes], list[int]]:
    retention = ListedRetention(case)
    result = filter_batches(
        split_any(bytes.fromhex(case["hex"])),
        retention,
        now_ms=case["now"],
        delete_retention_ms=case["deleteRetentionMs"],
    )
    return result, retention.visited


def is_legacy(case: Case) -> bool:
    return bool(case["note"].startswith("magic"))


def test_filtered_batches_equal_kafkas() -> None:
    for case in CASES:
        if "error" in case or is_legacy(case):
            continue
        result, visited = run(case)
        expected = case["result"]
        assert visited == expected["recordsAskedFor"], case["id"]
        output = b"".join(result)
        if not expected["hasCompressedOutput"]:
            assert output.hex() == expected["hex"], case["id"]
        assert decoded(output) == decoded(bytes.fromhex(expected["hex"])), case["id"]


def decoded(data: bytes) -> list[tuple[object, ...]]:
    return [
        (
            batch.base_offset,
            batch.last_offset,
            batch.attributes,
            batch.base_timestamp,
            batch.max_timestamp,
            batch.decode(),
        )
        for batch in split_any(data)
        if isinstance(batch, RecordBatch) and batch.is_crc_valid()
    ]


def test_messages_of_old_formats_keep_what_kafka_keeps() -> None:
    """Kafka writes the old format again, we the new one; offsets, times and contents are the same."""
    seen = 0
    for case in CASES:
        if "error" in case or not is_legacy(case):
            continue
        result, visited = run(case)
        expected = case["result"]
        assert visited == expected["recordsAskedFor"], case["id"]
        assert [
            (record.offset, record.timestamp, hex_or_none(record.key), hex_or_none(record.value))
            for batch in split_any(b"".join(result))
            for record in batch.records()
        ] == [
            (record["offset"], record["timestamp"], record["key"], record["value"])
            for batch in expected["batches"]
            for record in batch["records"]
        ], case["id"]
        seen += 1
    assert seen > 20


def test_a_batch_that_kafka_cannot_filter_is_refused() -> None:
    for case in CASES:
        if "error" in case and not is_legacy(case):
            with pytest.raises(KafkaError):
                run(case)


class AllButTheFirst:
    def check_batch(self, batch):
        return BatchRetention.DELETE_EMPTY, False

    def should_retain(self, batch, record):
        return record.offset > 0


@pytest.mark.slow
def test_a_large_batch_is_rebuilt_record_by_record_with_pauses():
    data = build_batch(*[b"ok"] * 3000, codec=Codec.GZIP, headers=(("id", b"ab"),) * 4)
    payload_bytes, pauses = len(RecordBatch(data).payload()), []
    tracemalloc.start()
    try:
        result = filter_batches(
            split_any(data), AllButTheFirst(), now_ms=0, delete_retention_ms=0, pause=lambda: pauses.append(1)
        )
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert RecordBatch(result[0]).decode() == RecordBatch(data).decode()[1:]
    assert peak_bytes < 10 * payload_bytes
    assert len(pauses) == 2 * (payload_bytes // PAUSE_EVERY_BYTES) > 0
