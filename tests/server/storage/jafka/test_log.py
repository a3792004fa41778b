"""Jafka's segments, by way of a copy: names, rolling, what is readable, what a crash leaves, what goes by age."""

from pathlib import Path
from random import Random
from traceback import walk_tb

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError, OffsetOutOfRange
from ottla.server.storage.jafka.index import ENTRY_BYTES
from ottla.server.storage.jafka.log import JafkaLog, JafkaLogSettings
from ottla.server.storage_interface import ALL_FINISHED
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk, fail_in_turn
from tests.server.storage.harness import make_host
from tests.server.storage.jafka.harness import SMALL, open_copy, open_topic_log, segments

ENTRY = bytes(100)


def append(log: JafkaLog, count: int = 1) -> None:
    for _ in range(count):
        log.append(ENTRY, 1, log.next_kafka_offset + 1)


def test_a_segment_is_rolled_when_it_is_larger_than_its_limit(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL)
    append(log, 8)
    assert segments(tmp_path) == {0: 400, 400: 400, 800: 0}
    assert (log.start, log.readable_end, log.end) == (0, 800, 800)


def test_a_read_begins_at_the_requested_position_and_ends_with_the_segment(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL)
    append(log, 6)
    assert len(log.read(0, 100_000)) == 400
    assert len(log.read(37, 100_000)) == 363
    assert len(log.read(0, 10)) == 10
    assert len(log.read(400, 100_000)) == 200
    assert log.read(600, 100) == b""
    for position in (-1, 601):
        with pytest.raises(OffsetOutOfRange):
            log.read(position, 100)


def test_only_what_was_flushed_is_readable(tmp_path: Path) -> None:
    host, offload = make_host(fsync=True)
    log = open_copy(tmp_path, JafkaLogSettings(flush_messages=3), host=host)
    append(log, 2)
    with pytest.raises(OffsetOutOfRange):
        log.read(200, 100)
    assert log.read(0, 100) == b""
    append(log, 1)
    assert log.readable_end == 0
    offload.run_all()
    assert log.readable_end == 300
    append(log)
    log.flush()
    offload.run_loop()
    append(log, 3)  # while the sync runs: they are flushed by the next one
    offload.run_work()
    assert log.readable_end == 400
    offload.run_all()
    assert log.readable_end == 700


def test_a_log_is_read_only_after_a_failed_sync(tmp_path: Path) -> None:
    files = FaultyDisk()
    host, offload = make_host(fsync=True, filesystem=files)
    log = open_copy(tmp_path, JafkaLogSettings(flush_messages=1), host=host)
    append(log)
    offload.run_all()
    files.fail("sync")
    append(log)
    offload.run_all()
    assert log.readable_end == 100
    for _ in range(20):
        with pytest.raises(KafkaStorageError, match="flush failed"):
            append(log)
    assert log.read(0, 1000) == ENTRY
    assert log.failure is not None
    assert len(list(walk_tb(log.failure.__traceback__))) < 10, "refused appends must not grow the traceback"


def test_an_append_that_fails_leaves_nothing_behind(tmp_path: Path) -> None:
    files = FaultyDisk()
    log = open_copy(tmp_path, host=make_host(filesystem=files)[0])
    append(log)
    files.fill("append", torn_bytes=7)
    with pytest.raises(KafkaStorageError, match="append failed"):
        append(log)
    files.heal()
    append(log)
    assert (segments(tmp_path), log.readable_end) == ({0: 200}, 200)
    files.fill("append", torn_bytes=7)
    files.fail("truncate")
    for _ in range(2):
        with pytest.raises(KafkaStorageError):
            append(log)
    files.heal()
    append(log)
    assert (segments(tmp_path), log.readable_end) == ({0: 300}, 300)


def test_files_are_closed_when_too_many_are_open(tmp_path: Path) -> None:
    host, _ = make_host()
    host.open_files.limit = 3
    log = open_copy(tmp_path, SMALL, host=host)
    append(log, 20)
    assert [len(log.read(position, 1000)) for position in range(0, 2000, 400)] == [400] * 5
    assert host.open_files.count <= 3
    log.close()
    assert host.open_files.count == 0


def test_a_restart_keeps_positions_and_records(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL, kafka_offset=7)
    append(log, 5)
    log.close()
    again = open_copy(tmp_path, SMALL)
    assert (again.start, again.readable_end, again.next_kafka_offset) == (0, 500, 12)
    append(again)
    assert segments(tmp_path) == {0: 400, 400: 200}


def test_bytes_after_the_last_flush_are_truncated_after_a_crash(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL)
    append(log, 5)
    with (tmp_path / f"{400:020d}.jafka").open("ab") as file:
        file.write(b"junk bytes")
    with (tmp_path / "jafka.positions").open("ab") as file:
        file.write(b"torn")
    again = open_copy(tmp_path, SMALL)
    assert (again.readable_end, again.next_kafka_offset) == (500, 5)
    assert segments(tmp_path) == {0: 400, 400: 100}
    append(again)
    assert open_copy(tmp_path, SMALL).readable_end == 600


def test_messages_that_a_power_cut_took_are_not_readable_any_more(tmp_path: Path) -> None:
    log = open_copy(tmp_path)
    append(log, 3)
    (tmp_path / f"{0:020d}.jafka").write_bytes(ENTRY + ENTRY[:50])
    again = open_copy(tmp_path)
    assert (again.readable_end, again.next_kafka_offset) == (100, 1)


def test_a_missing_segment_is_refused(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL)
    append(log, 9)
    (tmp_path / f"{400:020d}.jafka").unlink()
    with pytest.raises(KafkaStorageError, match="does not begin where"):
        open_copy(tmp_path, SMALL)


def test_positions_before_a_time_list_segment_starts_newest_first(tmp_path: Path) -> None:
    clock = ManualClock(wall_ms=1_000_000)
    log = open_copy(tmp_path, SMALL, host=make_host(clock=clock)[0])
    for _ in range(10):
        append(log)
        clock.advance(1)
    assert segments(tmp_path) == {0: 400, 400: 400, 800: 200}
    assert log.positions_before(None, 10) == [1000, 800, 400, 0]
    assert log.positions_before(None, 2) == [1000, 800]
    assert log.positions_before(None, 0) == []
    assert log.positions_before(2_000_000, 10) == [1000, 800, 400, 0]
    assert log.positions_before(1_007_000, 10) == [400, 0]
    assert log.positions_before(1_003_000, 10) == [0]
    assert log.positions_before(0, 10) == []


def test_retention_deletes_old_segments_and_positions_continue(tmp_path: Path) -> None:
    clock = ManualClock(START_WALL_MS)
    log = open_copy(tmp_path, SMALL, host=make_host(clock=clock)[0])
    append(log, 4)
    clock.advance(0.9)
    append(log, 1)
    clock.advance(0.2)
    log.apply_retention(ALL_FINISHED)
    assert segments(tmp_path) == {400: 100}
    clock.advance(1)
    log.apply_retention(ALL_FINISHED)
    assert segments(tmp_path) == {500: 0}
    assert (log.start, log.readable_end) == (500, 500)
    log.close()
    again = open_copy(tmp_path, SMALL, host=make_host(clock=clock)[0])
    assert (again.start, again.readable_end, again.next_kafka_offset) == (500, 500, 5)


def test_retention_deletes_segments_by_size(tmp_path: Path) -> None:
    log = open_copy(tmp_path, SMALL, config=LogConfig(retention_bytes=600))
    append(log, 12)
    log.apply_retention(ALL_FINISHED)
    assert segments(tmp_path) == {400: 400, 800: 400, 1200: 0}
    log.apply_retention(ALL_FINISHED)
    assert segments(tmp_path) == {400: 400, 800: 400, 1200: 0}


def test_reopening_drops_redundant_flush_entries(tmp_path: Path) -> None:
    clock = ManualClock(wall_ms=0)
    log = open_copy(tmp_path, SMALL, host=make_host(clock=clock)[0])
    for _ in range(42):
        clock.advance(1)
        append(log)
    before = log.positions_before(22_000, 3)
    assert before == [1600, 1200, 800]
    log.close()
    again = open_copy(tmp_path, SMALL, host=make_host(clock=clock)[0])
    assert (tmp_path / "jafka.positions").stat().st_size <= 28 * 12
    assert again.positions_before(22_000, 3) == before
    assert (again.readable_end, again.next_kafka_offset) == (4200, 42)


def test_the_index_of_a_mirror_shrinks_with_retention(tmp_path):
    host, offload = make_host(fsync=True)
    log = open_copy(tmp_path, SMALL, host=host, config=LogConfig(retention_bytes=600))
    for number in range(43):
        append(log)
        if number == 42:
            log.apply_retention(ALL_FINISHED)
        offload.run_all()
    assert (tmp_path / "jafka.positions").stat().st_size <= 5 * ENTRY_BYTES
    again = open_copy(tmp_path, SMALL)
    assert (again.start, again.readable_end, again.next_kafka_offset) == (log.start, 4300, 43)


@pytest.mark.parametrize("open_log", [open_copy, open_topic_log])
@pytest.mark.parametrize("is_new", [False, True])
def test_a_log_that_cannot_be_opened_leaves_no_file_open(tmp_path, open_log, is_new):
    failed_calls = set()
    for first, files in fail_in_turn(FaultyDisk):
        directory, host = tmp_path / str(first), make_host(filesystem=files)[0]
        directory.mkdir()
        if not is_new:
            open_log(directory).close()
        try:
            log = open_log(directory, host=host)
        except OSError:
            failed_calls.add([call for call, *_ in files.history if "sync" not in call][first])
            assert host.open_files.count == 0, first
        else:
            files.heal()
            log.close()
    assert ("rename" if is_new else "pread") in failed_calls


@pytest.mark.parametrize("seed", range(50))
def test_readable_messages_keep_their_positions_after_power_cuts(seed: int) -> None:
    rng = Random(seed)
    clock = ManualClock(wall_ms=1 << 41)
    files = MemoryFileSystem(clock)
    files.make_directory("/data")
    seen = b""
    for _ in range(4):
        host, offload = make_host(fsync=True, filesystem=files, clock=clock)
        log = open_copy(Path("/data"), SMALL, host=host, config=LogConfig())
        assert log.readable_end >= len(seen)
        found = read_all(log)
        assert found.startswith(seen)
        assert log.next_kafka_offset == found.count(b"#")
        for _ in range(rng.randrange(1, 30)):
            log.append(b"#" + bytes(rng.randrange(1, 90)), 1, log.next_kafka_offset + 1)
            if rng.random() < 0.5:
                offload.run_loop()
            if rng.random() < 0.3 and offload.work:
                offload.run_work()
        seen = read_all(log)
        files = files.cut_power(rng) if rng.random() < 0.7 else files.kill()


def read_all(log: JafkaLog) -> bytes:
    found = b""
    while len(found) < log.readable_end:
        found += log.read(len(found), 1 << 20)
    return found


def test_a_mirror_that_is_appended_to_during_a_roll_keeps_its_index_without_syncs(tmp_path):
    host, offload = make_host()
    log = open_copy(tmp_path, JafkaLogSettings(file_size_bytes=300), host=host)
    append(log, 5)  # the last is not readable when the roll's flush begins
    offload.run_all()
    append(log, 2)
    log.flush()
    log.close()
    again = open_copy(tmp_path)
    assert (again.readable_end, again.next_kafka_offset) == (700, 7)


def test_the_index_of_a_mirror_does_not_grow_with_its_flushes():
    files = MemoryFileSystem(ManualClock(START_WALL_MS))
    files.make_directory("/data")
    host, offload = make_host(fsync=True, filesystem=files)
    log = open_copy(Path("/data"), host=host)
    for number in range(4200):
        log.append(b"#", 1, number + 1)
        offload.run_all()
    assert files.size("/data/jafka.positions") < 200 * ENTRY_BYTES
    again = open_copy(Path("/data"), host=make_host(fsync=True, filesystem=files.cut_power(Random(0)))[0])
    assert (again.start, again.readable_end, again.next_kafka_offset) == (0, 4200, 4200)


@pytest.mark.parametrize("fsync", [False, True])
def test_a_mirror_serves_a_message_only_once_its_index_entry_is_written(tmp_path, fsync):
    """Otherwise a restart would convert the record again, and a client would read it twice."""
    files = FaultyDisk()
    host, offload = make_host(fsync=fsync, filesystem=files)
    log = open_copy(tmp_path, host=host)
    files.fill("append", path="jafka.positions", torn_bytes=5)
    append(log)
    offload.run_all()
    assert log.readable_end == 0
    files.heal()
    log.flush()
    offload.run_all()
    assert log.readable_end == 100
    again = open_copy(tmp_path)
    assert (again.readable_end, again.next_kafka_offset) == (100, 1)
