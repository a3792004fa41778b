"""Snapshots by age."""

from ottla.common.clock import Timers
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.broker.metadata.harness import MemoryStore, start

HOUR_S = 3600.0


def test_a_snapshot_is_written_an_hour_after_the_first_record_since_the_last_one() -> None:
    store, timers, clock = MemoryStore(), Timers(), ManualClock(START_WALL_MS)
    controller = start(store)
    controller.watch_snapshot_age(timers, clock)
    clock.advance(HOUR_S - 1)
    controller.create_topics([TopicSpec("t", 1, 1)])
    timers.run_due(clock.monotonic())
    assert store.snapshot_offset == 0
    clock.advance(1)
    timers.run_due(clock.monotonic())
    assert store.snapshot_offset == store.next_offset


def test_no_timer_runs_while_the_snapshot_covers_all_records() -> None:
    store, timers, clock = MemoryStore(), Timers(), ManualClock(START_WALL_MS)
    controller = start(store)
    controller.watch_snapshot_age(timers, clock)
    controller.snapshot()
    assert len(timers) == 0
    controller.create_topics([TopicSpec("t", 1, 1)])
    assert len(timers) == 1


def test_a_snapshot_that_fails_is_tried_again() -> None:
    class FullDisk(MemoryStore):
        is_full = True

        def snapshot(self, *arguments: object) -> None:
            if self.is_full:
                raise OSError("no space left")
            super().snapshot(*arguments)  # type: ignore[arg-type]

    store, timers, clock = FullDisk(), Timers(), ManualClock(START_WALL_MS)
    start(store).watch_snapshot_age(timers, clock)
    clock.advance(HOUR_S)
    timers.run_due(clock.monotonic())
    store.is_full = False
    clock.advance(HOUR_S)
    timers.run_due(clock.monotonic())
    assert store.snapshot_offset == store.next_offset
    assert len(timers) == 0


def test_an_interval_of_0_means_never() -> None:
    timers = Timers()
    start(metadata_log_max_snapshot_interval_ms="0").watch_snapshot_age(timers, ManualClock(START_WALL_MS))
    assert len(timers) == 0


def test_a_large_snapshot_is_encoded_in_steps_and_includes_changes_made_meanwhile():
    store, timers, clock = MemoryStore(), Timers(), ManualClock(START_WALL_MS)
    controller = start(store)
    controller.watch_snapshot_age(timers, clock)
    controller.create_topics([TopicSpec("large", 600, 1)])
    clock.advance(HOUR_S)
    timers.run_due(clock.monotonic())
    assert store.snapshot_offset == 0
    controller.create_topics([TopicSpec("late", 1, 1)])
    while timers.run_due(clock.monotonic()):
        pass
    assert store.snapshot_offset == store.next_offset
    assert {topic.name: len(topic.partitions) for topic in start(store).view.topics()} == {"large": 600, "late": 1}
