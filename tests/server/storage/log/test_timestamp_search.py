"""A search by time gives the result of a full scan, and reads little."""

import tracemalloc
from contextlib import suppress
from random import Random

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.records.compression import Codec
from ottla.model import MAX_TIMESTAMP
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log import timestamp_search
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.log.timestamp_search import SearchPaused, _offset_before, find_max_timestamp, find_timestamp
from ottla.server.storage_interface import Pending
from ottla.testing.clock import START_WALL_MS
from tests.server.storage.harness import TOPIC_ID, TP, ManualOffload, make_batch, start_manager, trim
from tests.support.batches import batch


@pytest.fixture
def segment(tmp_path):
    files = LocalFileSystem()
    segment = Segment(files, OpenFiles(files, 16), str(tmp_path), 0, LogConfig(index_interval_bytes=200))
    segment.create(LogConfig())
    yield segment
    segment.retire()


def append(segment, timestamps, **options):
    records = batch(*[b"v"] * len(timestamps), timestamps=timestamps, base_offset=segment.next_offset, **options)
    segment.append(records, segment.next_offset + len(timestamps) - 1, max(timestamps))


@pytest.mark.parametrize("seed", range(5))
def test_results_are_those_of_a_scan(segment, seed):
    random, stored, level = Random(seed), [], 10
    for _ in range(100):
        level += random.random() < 0.1 * seed
        timestamps = [level + random.randint(-3, 0) for _ in range(random.randint(1, 3))]
        append(segment, timestamps)
        stored += timestamps
        for wanted, start in ((random.randint(5, level + 1), 0), (level, random.randrange(len(stored)))):
            expected = next(
                ((at, offset) for offset, at in enumerate(stored) if at >= wanted and offset >= start), None
            )
            found = find_timestamp(segment, wanted, start)
            assert (found and found[:2]) == expected


def test_batches_whose_time_stands_still_are_skipped(segment):
    for timestamp in [5] * 100 + [9]:
        append(segment, [timestamp])
    assert find_timestamp(segment, 6, 0).offset == 100
    assert _offset_before(segment, 6) == 99


def finish(search, *arguments):
    """Return the result of a search, and how often it paused."""
    for pauses in range(1000):
        with suppress(SearchPaused):
            return search(*arguments), pauses
    pytest.fail("the search makes no progress")


@pytest.mark.parametrize("seed", range(5))
def test_searches_that_pause_give_the_results_of_a_scan_while_the_segment_grows(segment, monkeypatch, seed):
    monkeypatch.setattr(timestamp_search, "COST_PER_STEP", 5)
    random, stored = Random(seed), [1000]
    append(segment, stored)
    for _ in range(60):
        stored.append(random.randint(1, 100))
        append(segment, stored[-1:])
        wanted, start = random.choice((50, 99, 101)), random.choice((1, len(stored) // 2))
        later = [(at, offset) for offset, at in enumerate(stored) if offset >= start]
        first, _ = finish(find_timestamp, segment, wanted, start)
        newest, _ = finish(find_max_timestamp, segment, start)
        assert (first and first[:2]) == next((one for one in later if one[0] >= wanted), None)
        assert newest[:2] == max(later, key=lambda one: one[0])


@pytest.mark.parametrize("timestamp_ms", [START_WALL_MS + 1, MAX_TIMESTAMP])
def test_a_scan_behind_a_deleted_late_record_lets_other_requests_run(tmp_path, monkeypatch, timestamp_ms):
    monkeypatch.setattr(timestamp_search, "COST_PER_STEP", 100)
    offload = ManualOffload()
    manager = start_manager(tmp_path, offload=offload)
    manager.create(TP, TOPIC_ID, LogConfig())
    for ahead_ms in [9, *[0] * 500, 5]:
        manager.begin_append(TP, make_batch(timestamp_ms=START_WALL_MS + ahead_ms), leader_epoch=0)
    offload.run_all()
    trim(manager, 1)
    for _ in range(5):
        with pytest.raises(Pending) as raised:
            manager.offset_for_timestamp(TP, timestamp_ms)
        offload.run_all()
        assert raised.value.ticket.is_durable
    assert manager.offset_for_timestamp(TP, timestamp_ms).offset == 501
    manager.close()


def test_no_record_is_built(segment):
    append(segment, list(range(2000)), headers=(("key", b"value"),) * 10, codec=Codec.GZIP)
    tracemalloc.start()
    try:
        assert find_timestamp(segment, 1500, 0).offset == 1500
        assert find_max_timestamp(segment).offset == 1999
        assert tracemalloc.get_traced_memory()[1] < 1_000_000  # the records take 3 MB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("timestamp_ms", "offset", "pauses"), [(START_WALL_MS, 0, 0), (START_WALL_MS + 55, 6, 2), (MAX_TIMESTAMP, 9, 2)]
)
def test_a_search_after_a_restart_loads_indexes_in_steps(tmp_path, monkeypatch, timestamp_ms, offset, pauses):
    monkeypatch.setattr(timestamp_search, "SEGMENTS_PER_STEP", 3)
    manager = start_manager(tmp_path)
    manager.create(TP, TOPIC_ID, LogConfig(segment_ms=1))
    for number in range(10):
        manager.begin_append(TP, make_batch(timestamp_ms=START_WALL_MS + 10 * number), leader_epoch=0)
    manager.close()
    offload = ManualOffload()
    manager = start_manager(tmp_path, offload=offload)
    for _ in range(pauses):
        with pytest.raises(Pending) as raised:
            manager.offset_for_timestamp(TP, timestamp_ms)
        assert not raised.value.ticket.is_durable
        offload.run_all()
        assert raised.value.ticket.is_durable
    assert manager.offset_for_timestamp(TP, timestamp_ms).offset == offset
    manager.close()


@pytest.mark.parametrize("timestamp_ms", [START_WALL_MS + 95, MAX_TIMESTAMP])
def test_indexes_behind_a_deleted_late_record_are_loaded_in_steps_too(tmp_path, monkeypatch, timestamp_ms):
    monkeypatch.setattr(timestamp_search, "SEGMENTS_PER_STEP", 3)
    manager = start_manager(tmp_path)
    manager.create(TP, TOPIC_ID, LogConfig())
    for ahead_ms in ([999, 0], *([10 * number] for number in range(1, 11))):
        manager.log(TP).roll()
        records = batch(*[b"v"] * len(ahead_ms), timestamps=[START_WALL_MS + one for one in ahead_ms])
        manager.begin_append(TP, bytearray(records), leader_epoch=0)
    trim(manager, 1)
    manager.close()
    manager = start_manager(tmp_path, offload=ManualOffload())
    for _ in range(3):
        with pytest.raises(Pending):
            manager.offset_for_timestamp(TP, timestamp_ms)
    assert manager.offset_for_timestamp(TP, timestamp_ms).offset == 11
    manager.close()


@pytest.mark.parametrize("seed", range(10))
def test_the_newest_record_is_that_of_a_scan_wherever_the_log_starts(tmp_path, seed):
    random, stored = Random(seed), []
    manager = start_manager(tmp_path)
    manager.create(TP, TOPIC_ID, LogConfig())
    for _ in range(12):
        if random.random() < 0.3:
            manager.log(TP).roll()
        timestamps = [START_WALL_MS + random.randrange(20) for _ in range(3)]
        manager.begin_append(TP, bytearray(batch(b"a", b"b", b"c", timestamps=timestamps)), leader_epoch=0)
        stored += timestamps
    for start in range(len(stored)):
        trim(manager, start)
        newest = max(stored[start:])
        assert manager.offset_for_timestamp(TP, MAX_TIMESTAMP)[:2] == (newest, stored.index(newest, start))
    trim(manager, len(stored))
    assert manager.offset_for_timestamp(TP, MAX_TIMESTAMP) is None
    manager.close()
