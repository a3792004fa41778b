"""Producers of a log: sequences of appends and their responses, and snapshots, as Kafka has them."""

from pathlib import Path
from typing import Any

import pytest

from ottla.common.records.control import ControlType, EndTransactionMarker
from ottla.common.records.validation import ProduceRules, validate_produced
from ottla.errors import KafkaError, error_for_code
from ottla.model import AppendOrigin
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.producer_state import (
    BatchMetadata,
    CorruptSnapshot,
    ProducerStates,
    decode_snapshot,
    encode_snapshot,
)
from tests.server.storage.harness import A_DAY_MS, golden_lines, open_log
from tests.server.storage.producers import describe_producers, make_producer
from tests.support.memory import allocated_by

NOW_MS = 1_750_000_000_000
RULES = ProduceRules()
CASES = list(golden_lines("indexes"))


def append_step(log: PartitionLog, step: dict[str, Any], leader_epoch: int) -> None:
    """Validate and append one step of a recorded sequence, and compare the response."""
    origin = AppendOrigin[step["origin"]]
    try:
        records = bytearray.fromhex(step["hex"])
        validated = validate_produced(records, RULES, NOW_MS, origin=origin)
        ticket = log.append(validated.buffer, leader_epoch, origin, -1, step["transactionVersion"])
    except KafkaError as error:
        assert error.name == step["verdict"], step
    else:
        assert step["verdict"] == "ok", step
        assert (ticket.base_offset, ticket.last_offset) == (step["firstOffset"], step["lastOffset"])
        assert ticket.is_duplicate == step["duplicate"]
        assert ticket.log_append_time_ms == step["logAppendTime"]
    assert log.log_end_offset == step["logEndOffset"], step
    assert log.last_stable_offset == step["lastStableOffset"], step


@pytest.mark.parametrize(
    "case",
    list(golden_lines("sequences")),
    ids=lambda case: f"{case['id']} {case['note']}",
)
def test_sequence_of_appends_agrees_with_kafka(tmp_path: Path, case: dict[str, Any]) -> None:
    log = open_log(tmp_path / "t-0")
    for step in case["steps"]:
        if "verification on" in case["note"] and step["verdict"] == "INVALID_TXN_STATE":
            continue  # rejected before the log: tests/server/broker/transactions/test_golden_verification.py
        append_step(log, step, case["leaderEpoch"])

    end = case["end"]
    assert describe_producers(log.producers) == end["producers"]
    assert log.last_stable_offset == end["lastStableOffset"]
    assert [list(entry) for entry in log.epochs.entries] == end["leaderEpochs"]
    assert [txn._asdict() for txn in log.active.txn_index] == [
        {
            "producer_id": txn["producerId"],
            "first_offset": txn["firstOffset"],
            "last_offset": txn["lastOffset"],
            "last_stable_offset": txn["lastStableOffset"],
        }
        for txn in end["abortedTxns"]
    ]
    files = LocalFileSystem()
    assert files.exists(log.active.txn_index.path) == (end["txnIndexHex"] is not None)
    if end["txnIndexHex"] is not None:
        assert files.read(log.active.txn_index.path).hex() == end["txnIndexHex"]
    log.store_snapshot()
    if "snapshotFile" in end:
        assert files.read(str(tmp_path / "t-0" / end["snapshotFile"])).hex() == end["snapshotHex"]


@pytest.mark.parametrize(
    "case", [case for case in CASES if case["kind"] == "producerSnapshot"], ids=lambda case: case["note"]
)
def test_snapshot_agrees_with_kafka(case: dict[str, Any]) -> None:
    data = encode_snapshot(make_producer(row) for row in case["written"])
    assert data.hex() == case["hex"]
    assert describe_producers(decode_snapshot(data)) == case["readBack"]


@pytest.mark.parametrize(
    "case", [case for case in CASES if case["kind"] == "producerSnapshotRead"], ids=lambda case: case["note"]
)
def test_a_corrupt_snapshot_is_refused(case: dict[str, Any]) -> None:
    with pytest.raises(CorruptSnapshot):
        decode_snapshot(bytes.fromhex(case["hex"]))


def facts(
    producer_id: int,
    base_offset: int,
    *,
    timestamp_ms: int = NOW_MS,
    sequence: int = 0,
    is_transactional: bool = False,
) -> BatchMetadata:
    return BatchMetadata(producer_id, 0, sequence, base_offset, base_offset, timestamp_ms, is_transactional)


def test_silent_producer_is_forgotten() -> None:
    producers = ProducerStates(A_DAY_MS)
    producers.update(facts(1, 0, timestamp_ms=NOW_MS))
    producers.update(facts(2, 1, timestamp_ms=NOW_MS + 1))

    producers.expire(NOW_MS + A_DAY_MS)

    assert [state.producer_id for state in producers] == [2]


def test_producer_with_an_open_transaction_is_kept() -> None:
    producers = ProducerStates(A_DAY_MS)
    producers.update(facts(1, 0, is_transactional=True))
    producers.expire(NOW_MS + 10 * A_DAY_MS)
    assert len(producers) == 1


def test_expired_producers_of_a_snapshot_are_not_loaded() -> None:
    producers = ProducerStates(A_DAY_MS)
    producers.update(facts(1, 0))
    states = decode_snapshot(encode_snapshot(producers))

    producers.load(states, NOW_MS + A_DAY_MS)

    assert len(producers) == 0


def test_only_the_last_five_batches_are_recognized_as_duplicates() -> None:
    """Five batches are remembered: the fifth last is a repeat, the sixth last is an error (45)."""
    producers = ProducerStates(A_DAY_MS)
    for sequence in range(6):
        producers.update(facts(1, sequence, sequence=sequence))

    duplicate = producers.check(facts(1, 6, sequence=1), AppendOrigin.CLIENT)

    assert duplicate is not None
    assert duplicate.first_offset == 1
    with pytest.raises(KafkaError) as raised:
        producers.check(facts(1, 6, sequence=0), AppendOrigin.CLIENT)
    assert isinstance(raised.value, type(error_for_code(45)))


@pytest.mark.slow
def test_many_producers_stay_small_and_survive_a_snapshot_of_several_chunks():
    count = 5000

    def fill():
        producers = ProducerStates(10**12)
        for number in range(1000, 1000 + count):
            producers.update(BatchMetadata(number, 0, 0, number, number, 1_750_000_000_000 + number, False))
        return producers

    assert allocated_by(fill).kept_bytes / count < 300
    producers = fill()
    assert describe_producers(decode_snapshot(encode_snapshot(producers))) == describe_producers(producers)


def test_producers_expire_on_time_after_a_scan_a_load_and_an_older_batch():
    def left_at(producers, now_ms):
        producers.expire(now_ms)
        return [state.producer_id for state in producers]

    written, loaded = ProducerStates(100), ProducerStates(100)
    for number in (1, 2, 3, 4):
        written.update(BatchMetadata(number, 0, 0, number, number, 10 * number, False))
    loaded.load(decode_snapshot(encode_snapshot(written)), 0)

    for producers in (written, loaded):
        assert [left_at(producers, now_ms) for now_ms in (109, 110, 120)] == [[1, 2, 3, 4], [2, 3, 4], [3, 4]]
        producers.update(BatchMetadata(4, 0, 1, 5, 5, 0, False))
        assert left_at(producers, 120) == [3]


def test_replayed_transactions_leave_no_table_behind():
    """Every fetch would scan its empty slots for the last stable offset."""
    marker = EndTransactionMarker(ControlType.COMMIT, 0)

    def replay():
        producers = ProducerStates(A_DAY_MS)
        for offset in range(0, 4000, 2):
            producers.update(BatchMetadata(1, 0, offset // 2, offset, offset, NOW_MS, True))
            producers.complete(producers.end_txn(BatchMetadata(1, 0, -1, offset + 1, offset + 1, NOW_MS, True), marker))
        producers.note_high_watermark(3999)
        assert producers.first_unstable_offset == 3998
        return producers

    allocated = allocated_by(replay)
    assert allocated.kept_bytes < allocated.peak_bytes / 5
