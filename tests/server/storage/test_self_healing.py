"""Storage recovers without a restart from every error but a failed fsync, and its costs do not grow with history."""

import errno
import os
from contextlib import suppress

import pytest

from ottla.errors import KafkaStorageError
from ottla.model import TopicId
from ottla.testing.clock import START_WALL_MS
from tests.server.storage.disks import SimulatedPartition, fail_in_turn
from tests.server.storage.harness import A_DAY_MS, TP

pytestmark = pytest.mark.slow

OBSOLETE = (".deleted", ".cleaned", ".swap")
SMALL_JAFKA_FILES = {"ottla.jafka.file.size": "20"}


def settle(log):
    for seconds in (2, 2, 301, 61, 2, 61, 61):
        log.advance(seconds)


def retried(log, operation, *arguments, **options):
    for _ in range(20):
        with suppress(KafkaStorageError):
            return operation(*arguments, **options)
        assert log.manager.health.offline_partitions() == {TP}
        log.advance(2)
    pytest.fail(f"still failing: {log.manager.health.problems()}")


def compaction(log):
    retried(log, log.append, b"old", key=b"k")
    retried(log, log.append_transactional, 1, b"aborted", key=b"k")
    retried(log, log.end_transaction, 1, commit=False)
    for key in (b"k", b"last"):
        retried(log, log.append, b"new" * 30, key=key)
    return {3: b"new" * 30, 4: b"new" * 30}


def retention(log):
    for _ in range(3):
        retried(log, log.append, b"expiring")
    return {}


def recreation(log):
    retried(log, log.append, b"old")
    log.advance(61)
    log.topic_id = TopicId(bytes(range(16)))
    with suppress(KafkaStorageError):
        log.manager.delete(TP)
    with suppress(KafkaStorageError):
        log.manager.create(TP, log.topic_id, log.config)
    retried(log, log.append, b"new")
    return {0: b"new"}


def move(log):
    values = {retried(log, log.append, b"value"): b"value" for _ in range(3)}
    for _ in range(20):
        with suppress(KafkaStorageError):
            log.manager.directory_admin.move_to_directory(TP, "/other")
            break
    log.directory = f"/other/{TP}"
    return values


@pytest.mark.parametrize(("error", "duration"), [(errno.EIO, 1), (errno.ENOSPC, 4), (errno.EMFILE, 3)])
@pytest.mark.parametrize(
    ("scenario", "options"),
    [
        (compaction, {"cleanup_policy": ("compact",), "min_cleanable_dirty_ratio": 0.01}),
        (retention, {"retention_ms": 100_000}),
        (retention, {"retention_ms": 100_000, "ottla_format": "jafka", "properties": SMALL_JAFKA_FILES}),
        (recreation, {}),
        (move, {"properties": {"log.dirs": "/data,/other"}}),
    ],
    ids=["compaction", "retention", "jafka", "recreation", "move"],
)
def test_errors_from_any_file_operation_on_are_overcome(scenario, options, error, duration, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    for first, log in fail_in_turn(lambda: SimulatedPartition(internal_segment_bytes=170, **options), error, duration):
        expected = scenario(log)
        settle(log)
        log.heal()
        settle(log)
        assert (log.problems(), log.files(*OBSOLETE), log.read_committed()) == (set(), {}, expected), first
        assert not [name for one in log.manager.directories for name in log.disk.list(one.path) if "t-0." in name]
        offsets = log.logs.offsets(TP)
        log.cut_power()
        log.start()
        assert (log.logs.offsets(TP), log.read_committed()) == (offsets, expected), first


@pytest.mark.parametrize(("error", "duration"), [(errno.ENOSPC, 1), (errno.EIO, 2), (errno.EMFILE, 3)])
@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
def test_an_append_that_fails_at_any_file_operation_leaves_no_trace(log_format, error, duration):
    """With a longer duration, the partial write cannot be truncated either, and the next append removes it."""

    def with_closed_files():
        log = SimulatedPartition(ottla_format=log_format)
        log.append(b"first")
        log.manager.close_files()
        log.faults.torn_bytes = 10
        return log

    def stored(log):
        return b"".join(log.files(".log", ".jafka").values())

    reference, refusals = with_closed_files(), 0
    before = reference.logs.offsets(TP), stored(reference)
    reference.append(b"second")
    for first, log in fail_in_turn(with_closed_files, error, duration):
        try:
            log.append(b"second")
        except KafkaStorageError as refusal:
            refusals += 1
            assert os.strerror(error) in str(refusal) and log.logs.offsets(TP) == before[0], first
            assert duration > 1 or stored(log) == before[1], first
            log.heal()
            assert log.append(b"second") == 1, first
        assert stored(log) == stored(reference), first
    assert refusals >= 2, "both the open and the write must have failed"


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
def test_an_outage_ends_without_another_append(log_format):
    log = SimulatedPartition(ottla_format=log_format)
    log.append(b"first")
    log.fill("append", "write")
    with pytest.raises(KafkaStorageError):
        log.append(b"second")
    log.advance(5)
    assert log.manager.health.offline_partitions() == {TP}
    log.heal()
    log.advance(1)
    assert not log.problems()


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
@pytest.mark.parametrize("batches", [1, 3])
def test_retention_empties_a_log_on_a_full_disk(log_format, batches):
    log = SimulatedPartition(
        ottla_format=log_format, retention_ms=1000, internal_segment_bytes=170, properties=SMALL_JAFKA_FILES
    )
    for _ in range(batches):
        log.append(b"expiring value")
    log.fill("append", "write")
    settle(log)
    assert not any(log.files(".log", ".jafka", ".deleted").values())
    log.cut_power()
    log.start()
    assert log.append(b"new") == batches


@pytest.mark.parametrize("event", ["roll", "expiration check", "kill", "stop"])
def test_a_retry_of_old_records_is_a_duplicate(event):
    log = SimulatedPartition()
    old = {"producer": (1, 0, 0), "timestamp_ms": START_WALL_MS - 2 * A_DAY_MS}
    log.append(b"once", **old)
    log.manager.log(TP).roll()
    if event in ("kill", "stop"):
        getattr(log, event)()
        log.start()
    if event != "roll":
        log.advance(601)
    assert log.append(b"once", **old) == 0
    log.advance(A_DAY_MS / 1000)
    assert not list(log.logs.producers(TP))


def test_aborts_only_append_to_the_transaction_index():
    log = SimulatedPartition()
    log.history.clear()
    for _ in range(20):
        log.append_transactional(1, b"aborted")
        log.end_transaction(1, commit=False)
    calls = [call for call, path, _ in log.history if path.endswith(".txnindex")]
    assert (calls.count("append"), {"write", "truncate", "remove"} & set(calls)) == (20, set())
    assert [len(data) for data in log.files(".txnindex").values()] == [20 * 34]


@pytest.mark.parametrize("failing_calls", [("write",), ("write", "rename")])
def test_a_failed_fsync_is_recorded_although_its_marker_cannot_be_written(failing_calls):
    log = SimulatedPartition()
    log.append(b"first")
    log.disk.sync_fails = lambda _: True
    log.fail(*failing_calls)
    log.append(b"only in the page cache")
    if "rename" in failing_calls:
        log.heal()
        log.advance(10)
    log.kill()
    log.start()
    log.append(b"acknowledged")
    log.cut_power()
    log.start()
    assert log.read_committed()[2] == b"acknowledged"


def test_deleting_a_partition_removes_its_half_created_directory():
    log, other = SimulatedPartition(), TP._replace(partition=1)
    log.fill("append", "write")
    with pytest.raises(KafkaStorageError):
        log.manager.create(other, log.topic_id, log.config)
    log.manager.delete(other)
    settle(log)
    assert not [name for name in log.disk.list("/data") if name.startswith(str(other))]


def test_retention_at_the_end_of_a_move_leaves_no_files():
    log = SimulatedPartition(retention_ms=1000, properties={"log.dirs": "/data,/other"})
    log.faults.fails = lambda call, path: call == "rename" and path.endswith("-future")
    move(log)
    log.advance(0)
    log.advance(30)
    assert log.problems() == {"move"}
    log.heal()
    settle(log)
    assert (log.problems(), log.files(*OBSOLETE), log.read_committed()) == (set(), {}, {})
