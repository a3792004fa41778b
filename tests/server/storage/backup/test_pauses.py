"""Records and tombstones do not age between a backup and its restore."""

import pytest

from ottla.common.system.pauses import Pause
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP

HOUR_SECONDS = 3600
HOUR_MS = 1000 * HOUR_SECONDS


def pass_hours(log, hours):
    for _ in range(6 * hours):
        log.advance(HOUR_SECONDS / 6)


def pause_for_a_month(log):
    start_ms = log.clock.wall_ms()
    log.clock.advance(30 * 24 * HOUR_SECONDS)
    log.manager.note_pauses([Pause(start_ms, log.clock.wall_ms())])


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
def test_a_record_expires_when_the_rest_of_its_retention_has_passed(log_format):
    log = SimulatedPartition(retention_ms=5 * HOUR_MS, ottla_format=log_format)
    log.append(b"value", timestamp_ms=log.clock.wall_ms())
    pass_hours(log, 2)
    pause_for_a_month(log)
    pass_hours(log, 2)
    assert log.read_committed() == {0: b"value"}
    pass_hours(log, 2)
    assert log.read_committed() == {}


def test_a_tombstone_expires_when_the_rest_of_its_retention_has_passed():
    log = SimulatedPartition(
        cleanup_policy=("compact",), delete_retention_ms=5 * HOUR_MS, min_cleanable_dirty_ratio=0.0
    )

    def compact(value, key):
        log.append(value, key=key)
        log.manager.log(TP).roll()
        pass_hours(log, 2)

    compact(None, b"deleted")
    pause_for_a_month(log)
    compact(b"value", b"other")
    assert log.read_committed() == {0: None, 1: b"value"}
    pass_hours(log, 2)
    assert log.read_committed() == {1: b"value"}


def test_the_size_cap_counts_the_records_that_a_pause_keeps():
    log = SimulatedPartition(retention_ms=HOUR_MS, properties={"ottla.log.max.total.bytes": "2000000"})
    pause_for_a_month(log)
    log.append(bytes(1_500_000), timestamp_ms=log.clock.wall_ms() - 2 * HOUR_MS)
    log.append(bytes(1_500_000), timestamp_ms=log.clock.wall_ms())
    log.advance(60)
    log.advance(60)
    assert (len(log.read_committed()), log.problems()) == (2, {"size-cap"})
