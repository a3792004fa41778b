"""What recovery keeps, removes and reports at the edges of its rules."""

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log.crash import LastRun, Shutdown
from ottla.server.storage.log.loading import LoadPoint
from ottla.server.storage.log.recovery import bytes_to_validate
from ottla.server.storage.log.resume_points import INTERVAL_BYTES
from tests.server.storage.harness import CLEAN, UNCLEAN, make_batch, make_host, open_log

BATCH_BYTES = len(make_batch())
CONFIG = LogConfig(internal_segment_bytes=2 * BATCH_BYTES)
KILLED = LoadPoint(LastRun(Shutdown.KILL))


@pytest.fixture
def segments(tmp_path):
    """The files of a log with three segments of two batches. Each segment has a leader epoch of its own."""
    log = open_log(tmp_path, CONFIG)
    for offset in range(6):
        log.append(make_batch(producer=(1, 0, offset)), offset // 2)
    log.close()
    return sorted(tmp_path.glob("*.log"))


def bases(directory):
    return sorted(int(path.stem) for path in directory.glob("*.log"))


def shorten(path, size_bytes):
    path.write_bytes(path.read_bytes()[:size_bytes])


def test_padding_after_a_complete_segment_costs_no_record(tmp_path, segments):
    """Kafka's `preallocate` leaves it if the broker dies before it has trimmed a rolled segment."""
    intact = segments[0].read_bytes()
    segments[0].write_bytes(intact + bytes(100))
    log = open_log(tmp_path, CONFIG, point=UNCLEAN)
    assert (bases(tmp_path), log.log_end_offset, log.truncated_bytes) == ([0, 2, 4], 6, 100)
    assert segments[0].read_bytes() == intact


def test_a_torn_segment_takes_the_later_ones_and_their_state_with_it(tmp_path, segments):
    shorten(segments[1], BATCH_BYTES + 20)
    later = segments[2].read_bytes()
    log = open_log(tmp_path, CONFIG, point=UNCLEAN)
    assert (bases(tmp_path), log.log_end_offset, log.truncated_bytes) == ([0, 2], 3, 20 + len(later))
    assert later in [path.read_bytes() for path in tmp_path.glob("*.removed")]
    assert log.epochs.entries == [(0, 0), (1, 2)]
    assert all(int(path.stem) <= 3 for path in tmp_path.glob("*.snapshot"))
    assert not log.append(make_batch(producer=(1, 0, 3)), 3).is_duplicate


def test_a_kill_explains_no_torn_segment_but_the_last(tmp_path, segments):
    shorten(segments[1], BATCH_BYTES + 20)
    before = [path.read_bytes() for path in segments]
    for point in (KILLED, UNCLEAN, CLEAN):  # once it is marked as corrupt, no later shutdown excuses it
        with pytest.raises(KafkaStorageError):
            open_log(tmp_path, CONFIG, point=point)
        assert [path.read_bytes() for path in segments] == before


@pytest.mark.parametrize("point", [CLEAN, KILLED], ids=["clean", "killed"])
def test_the_next_append_replaces_an_incomplete_last_batch(tmp_path, segments, point):
    shorten(segments[2], 2 * BATCH_BYTES - 1)
    log = open_log(tmp_path, CONFIG, point=point)
    assert log.append(make_batch(), 2).base_offset == 5
    log.close()
    assert sum(path.stat().st_size for path in tmp_path.glob("*.log")) == 6 * BATCH_BYTES
    assert open_log(tmp_path, CONFIG, point=KILLED).log_end_offset == 6


def test_an_incomplete_batch_is_saved_if_a_clean_shutdown_cannot_explain_it(tmp_path, segments):
    shorten(segments[2], 2 * BATCH_BYTES - 1)
    incomplete = segments[2].read_bytes()[BATCH_BYTES:]
    open_log(tmp_path, CONFIG, point=CLEAN._replace(recovery_point=6))
    assert [path.read_bytes() for path in tmp_path.glob("*.removed")] == [incomplete]


def test_an_offset_is_not_used_again_because_corruption_has_lowered_that_of_the_last_batch(tmp_path):
    """A batch's checksum does not cover its base offset, so only the index still has the right one."""
    config = LogConfig(index_interval_bytes=1)
    log = open_log(tmp_path, config)
    for _ in range(4):
        log.append(make_batch(), 0)
    log.close()
    (segment,) = tmp_path.glob("*.log")
    with segment.open("r+b") as file:
        file.seek(3 * BATCH_BYTES)
        file.write((1).to_bytes(8))
    assert open_log(tmp_path, config).log_end_offset == 4


@pytest.mark.parametrize("point", [CLEAN, KILLED], ids=["clean", "killed"])
@pytest.mark.parametrize(("start", "kept", "end"), [(3, [0, 2, 4], 6), (6, [0, 2, 4], 6), (7, [7], 7)])
def test_a_log_restarts_empty_only_if_it_ends_before_its_start(tmp_path, segments, point, start, kept, end):
    log = open_log(tmp_path, CONFIG, point=point._replace(log_start_offset=start))
    assert (bases(tmp_path), log.log_start_offset, log.log_end_offset) == (kept, start, end)
    assert len(list(log.producers)) == (start <= 6)


def test_a_log_starts_at_its_first_segment_although_the_checkpoint_lags(tmp_path, segments):
    for path in tmp_path.glob(f"{segments[0].stem}.*"):
        path.unlink()
    assert open_log(tmp_path, CONFIG).log_start_offset == 2


@pytest.mark.parametrize("field", ["recovery_point", "acknowledged_offset"])
def test_one_lost_durable_offset_is_not_used_again(tmp_path, segments, field):
    shorten(segments[2], BATCH_BYTES)
    log = open_log(tmp_path, CONFIG, point=KILLED._replace(**{field: 6}))
    with pytest.raises(KafkaStorageError, match="has lost its newest records"):
        log.append(make_batch(), 2)


def test_a_lagging_file_of_leader_epochs_is_extended_and_stored(tmp_path, segments):
    epochs = tmp_path / "leader-epoch-checkpoint"
    epochs.write_text("0\n1\n0 0\n")
    open_log(tmp_path, CONFIG, point=KILLED)
    assert epochs.read_text() == "0\n3\n0 0\n1 2\n2 4\n"


@pytest.mark.parametrize(("recovery_point", "count"), [(0, 3), (2, 3), (3, 2), (4, 2), (5, 1), (6, 1)])
def test_the_work_of_a_recovery_begins_with_the_last_flushed_batch(tmp_path, segments, recovery_point, count):
    files = LocalFileSystem()
    assert bytes_to_validate(files, str(tmp_path), recovery_point) == count * 2 * BATCH_BYTES
    (tmp_path / "corrupt").touch()
    assert bytes_to_validate(files, str(tmp_path), recovery_point) == 6 * BATCH_BYTES


@pytest.mark.parametrize("point", [CLEAN, KILLED], ids=["clean", "killed"])
def test_a_restart_does_not_postpone_the_roll_of_a_segment(tmp_path, point):
    """Retention would otherwise never reach the records of a quiet log whose broker restarts often."""
    config = LogConfig(segment_ms=1000)
    log = open_log(tmp_path, config)
    for timestamp_ms in (5000, 5900):
        log.append(make_batch(timestamp_ms=timestamp_ms), 0)
    log.close()
    log = open_log(tmp_path, config, point=point)
    for timestamp_ms in (6000, 6001):
        log.append(make_batch(timestamp_ms=timestamp_ms), 0)
    assert bases(tmp_path) == [0, 3]


def test_the_segments_before_the_last_flushed_batch_are_trusted(tmp_path, segments):
    corrupt = segments[1].read_bytes().replace(b"value", b"other")
    segments[1].write_bytes(corrupt)
    assert open_log(tmp_path, CONFIG, point=KILLED._replace(recovery_point=5)).log_end_offset == 6
    with pytest.raises(KafkaStorageError):
        open_log(tmp_path, CONFIG, point=KILLED._replace(recovery_point=4))


@pytest.mark.parametrize(("shutdown", "flushed_offset"), [(Shutdown.KILL, 5), (Shutdown.POWER_CUT, 6)])
def test_a_sync_of_the_volume_does_not_vouch_for_records_whose_fsync_may_have_failed(
    tmp_path, segments, shutdown, flushed_offset
):
    """A failed fsync leaves them in the page cache as if they were written. After a reboot they come from the disk."""
    point = LoadPoint(LastRun(shutdown, is_volume_synced=True), recovery_point=5)
    host, _ = make_host(fsync=True)
    assert open_log(tmp_path, CONFIG, host=host, point=point).flushed_offset == flushed_offset


@pytest.mark.parametrize(("shutdown", "has_point"), [(Shutdown.KILL, False), (Shutdown.POWER_CUT, True)])
def test_no_resume_point_vouches_for_records_that_wait_for_the_next_flush(tmp_path, shutdown, has_point):
    log = open_log(tmp_path, LogConfig())
    while log.size_bytes < INTERVAL_BYTES:
        log.append(make_batch(value=bytes(100_000)), 0)
    log.close()
    (points := tmp_path / "resume-points").unlink(missing_ok=True)
    host, _ = make_host(fsync=True)
    open_log(tmp_path, LogConfig(), host=host, point=LoadPoint(LastRun(shutdown, is_volume_synced=True)))
    assert points.exists() == has_point
