"""What a pass of retention or of the cap does to whole logs, whether or not they have been opened."""

import os

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import POLICY_SETTING, SINGLE_CAP
from ottla.common.system.pacer import PAUSE_FACTOR
from ottla.server.storage.cleanup import retention
from ottla.testing.clock import START_WALL_MS
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, make_batch, trim

pytestmark = pytest.mark.usefixtures("tiny_caps")

PASS_SECONDS = 300
HOUR_MS = 3_600_000
HOURLY = LogConfig(retention_ms=HOUR_MS, file_delete_delay_ms=0)


def deleting_cap(limit_bytes):
    return {SINGLE_CAP: str(limit_bytes), POLICY_SETTING: "delete"}


@pytest.fixture
def logs(tmp_path):
    """Write one segment for each timestamp. After a restart, the log is not open."""
    running = []

    def write(config, *timestamps_ms, restart=False, trim_to=None, **settings):
        harness = LogHarness(tmp_path, config, **settings)
        harness.manager.create(TP, TOPIC_ID, config)
        for timestamp_ms in timestamps_ms:
            harness.manager.log(TP).roll()
            harness.manager.begin_append(TP, make_batch(timestamp_ms=timestamp_ms), leader_epoch=0)
            harness.offload.run_all()
        if trim_to is not None:
            trim(harness.manager, trim_to)
        if restart:
            harness.stop()
            harness = LogHarness(tmp_path, config, **settings)
            harness.manager.create(TP, TOPIC_ID, config)
        running.append(harness)
        return harness

    yield write
    for harness in running:
        harness.stop()


def bases(directory):
    return sorted(int(path.stem) for path in directory.glob("t-0/*.log"))


@pytest.mark.parametrize("restart", [False, True], ids=["opened", "unopened"])
@pytest.mark.parametrize(("ages_hours", "kept"), [((2, 2, 0), [2]), ((2,), [1]), ((2, 0, 2), [1, 2])])
def test_a_pass_removes_the_leading_old_segments_with_all_their_files(logs, tmp_path, restart, ages_hours, kept):
    harness = logs(HOURLY, *(START_WALL_MS - hours * HOUR_MS for hours in ages_hours), restart=restart)
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == kept
    assert harness.manager.offsets(TP).log_start_offset == kept[0]
    numbered = [path for path in tmp_path.glob("t-0/0*") if path.suffix != ".deleted"]
    assert min(int(path.stem) for path in numbered) == kept[0]


def test_a_pass_does_not_open_a_log_that_has_nothing_to_delete(logs):
    harness = logs(HOURLY, START_WALL_MS, START_WALL_MS, restart=True)
    harness.advance(PASS_SECONDS)
    assert TP not in harness.manager.loader.opened


def test_a_pass_pauses_after_a_long_scan_and_then_continues(logs, tmp_path, monkeypatch):
    harness = logs(HOURLY, START_WALL_MS - 2 * HOUR_MS, START_WALL_MS)
    scan_seconds, scan_all, pauses = 0.01, retention.scan_all, []

    def scan_slowly(*arguments):
        harness.clock.advance(scan_seconds)
        scan_all(*arguments)

    monkeypatch.setattr(retention, "scan_all", scan_slowly)
    monkeypatch.setattr(harness.offload, "call_later", lambda *pause: pauses.append(pause))
    harness.advance(PASS_SECONDS)
    ((seconds, resume),) = pauses
    assert seconds == pytest.approx(PAUSE_FACTOR * scan_seconds)
    resume()
    harness.offload.run_all()
    assert bases(tmp_path) == [1]


@pytest.mark.parametrize("restart", [False, True], ids=["opened", "unopened"])
def test_a_retention_of_zero_keeps_nothing(logs, tmp_path, restart):
    harness = logs(HOURLY._replace(retention_ms=0), *[START_WALL_MS] * 3, restart=restart)
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [3]


@pytest.mark.parametrize("restart", [False, True], ids=["opened", "unopened"])
def test_trimmed_segments_are_removed_although_retention_is_unlimited(logs, tmp_path, restart):
    harness = logs(HOURLY._replace(retention_ms=-1), *[START_WALL_MS] * 3, trim_to=2, restart=restart)
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [2]


def test_records_from_the_future_expire_by_their_files_time_with_one_warning(logs, tmp_path, caplog):
    harness = logs(HOURLY, START_WALL_MS + 1000 * HOUR_MS, START_WALL_MS)
    first = tmp_path / f"t-0/{0:020}.log"
    os.utime(first, (START_WALL_MS / 1000, START_WALL_MS / 1000))
    for _ in range(2):
        harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [0, 1]
    assert [str(first) in message for message in caplog.messages if "from the future" in message] == [True]

    harness.advance(HOUR_MS / 1000)
    assert 0 not in bases(tmp_path)


def test_segments_that_expire_during_a_compaction_go_before_the_next_one(logs, tmp_path):
    harness = logs(HOURLY, START_WALL_MS - 2 * HOUR_MS, START_WALL_MS)
    log, retention = harness.manager.log(TP), harness.manager._maintenance._retention_manager()
    log.is_compacting = True
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [0, 1]
    assert retention.awaits(log)

    log.is_compacting = False
    retention.resume()
    harness.offload.run_all()
    assert bases(tmp_path) == [1]
    assert not retention.awaits(log)


def test_the_cap_deletes_nothing_from_a_log_until_its_compaction_has_ended(logs, tmp_path):
    harness = logs(HOURLY, START_WALL_MS, START_WALL_MS)
    log = harness.manager.log(TP)
    log.is_compacting = True
    harness.manager.configure_maintenance(BrokerConfig.from_properties(deleting_cap(log.size_bytes - 1)))
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [0, 1]

    log.is_compacting = False
    harness.advance(PASS_SECONDS)
    assert 0 not in bases(tmp_path)


def test_the_caps_usage_falls_by_what_it_deletes(logs, tmp_path):
    batch_bytes = len(make_batch())
    harness = logs(HOURLY, *[START_WALL_MS] * 30, properties=deleting_cap(20 * batch_bytes))
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == list(range(10, 30))
    assert harness.manager.cap_usage.size_bytes == 20 * batch_bytes


def test_the_cap_waits_for_a_backup_up_to_its_allowance(logs, tmp_path):
    harness = logs(HOURLY, *[START_WALL_MS] * 21, properties=deleting_cap(20 * len(make_batch())))
    harness.manager.hold.begin()
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == list(range(21))

    harness.manager.hold.end()
    harness.offload.run_all()
    assert bases(tmp_path) == list(range(1, 21))


def test_a_segment_without_a_usable_timestamp_is_young_again_after_an_append(logs, tmp_path):
    """The append comes between the scan, which sees the file's old time, and the decision."""
    future_ms = START_WALL_MS + 1000 * HOUR_MS
    harness = logs(HOURLY, future_ms)
    old_seconds = (START_WALL_MS - 2 * HOUR_MS) / 1000
    os.utime(tmp_path / f"t-0/{0:020}.log", (old_seconds, old_seconds))

    harness.manager._maintenance._retention_manager().apply_retention()
    scan, decide = harness.offload.work.popleft()
    scan()
    harness.manager.begin_append(TP, make_batch(timestamp_ms=future_ms), leader_epoch=0)
    harness.offload.run_all()
    decide(None)
    harness.offload.run_all()
    assert bases(tmp_path) == [0]


def test_a_long_run_of_expired_segments_is_removed_in_steps(logs, tmp_path, monkeypatch):
    monkeypatch.setattr("ottla.server.storage.cleanup.retention._SEGMENTS_PER_STEP", 2)
    harness = logs(HOURLY, *[START_WALL_MS - 2 * HOUR_MS] * 5, START_WALL_MS)
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == [5]
    assert not harness.manager.log(TP).is_deleting


def test_the_cap_takes_whole_segments_from_an_unopened_log_beside_one_without_files(logs, tmp_path):
    config = HOURLY._replace(retention_ms=10**12)
    first = LogHarness(tmp_path, config)
    first.manager.create(TP, TOPIC_ID, config)
    for _ in range(30):
        first.manager.log(TP).roll()
        first.manager.begin_append(TP, make_batch(3), leader_epoch=0)
        first.offload.run_all()
    first.stop()

    harness = logs(config, properties=deleting_cap(20 * len(make_batch(3))))
    harness.manager.create(TP._replace(partition=1), TOPIC_ID, config)
    harness.advance(PASS_SECONDS)
    assert bases(tmp_path) == list(range(30, 90, 3))


def test_a_cap_that_was_removed_deletes_nothing(logs, tmp_path):
    harness = logs(HOURLY, *[START_WALL_MS] * 3, properties=deleting_cap(1 << 20))
    harness.advance(PASS_SECONDS)
    cap = harness.manager._maintenance._size_cap
    harness.manager.configure_maintenance(BrokerConfig.from_properties({}))
    cap.check()
    harness.offload.run_all()
    assert bases(tmp_path) == [0, 1, 2]
