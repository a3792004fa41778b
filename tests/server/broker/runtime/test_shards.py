"""The shard runtime: loading in steps, unloading, and steps that wait."""

import pytest

from ottla.common.clock import Timers
from ottla.errors import CoordinatorLoadInProgress, KafkaStorageError, NotCoordinator, NotLeaderOrFollower
from ottla.server.broker.runtime.shards import RECORDS_PER_STEP, ShardSet
from ottla.server.broker.runtime.waiting import Promise, wait_for
from ottla.server.storage_interface import SegmentReplaced, Shard, StateBatch, StateRecord
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.server.broker.groups.consumer_harness import ConsumerHarness
from tests.server.broker.groups.harness import MemoryShards, shard_services
from tests.server.broker.metadata.harness import new_ticket
from tests.support.turns import BusyClock

RECORD = StateRecord(b"key", b"value")


class Batches:
    def __init__(self, log):
        self.log = log
        self.seen = []

    def load(self):
        return self.log.read(self.seen.append)

    def close(self):
        self.seen.clear()


class Runtime:
    def __init__(self, batches=0):
        self.store, self.timers, self.clock = MemoryShards(), Timers(), BusyClock()
        self.store.is_slow = True
        self.store.batches[Shard("state", 0)] = [StateBatch(offset, 0, [RECORD]) for offset in range(batches)]
        self.services = shard_services(self.store, self.timers, self.clock)
        self.shards = ShardSet("state", self.services, Batches)
        self.shards.open(1)
        self.shards.load(0, 3)
        self.results = []
        if not batches:
            self.idle()

    def run(self, steps):
        self.services.time_slices.run(steps, self.results.append, lambda error: self.results.append(type(error)))

    def idle(self):
        self.services.time_slices.run(self.services.background.finish(), lambda _: None, pytest.fail)
        while self.timers.run_due(self.clock.monotonic()):
            pass

    def wait(self, partition):
        yield from self.shards.wait_for(partition)
        return partition, len(self.shards.get(partition).seen)


@pytest.mark.parametrize(("error", "result"), [(None, None), (KafkaStorageError(), KafkaStorageError)])
def test_steps_wait_for_a_ticket_without_polling(error, result):
    runtime, ticket = Runtime(), new_ticket(0, 1)
    runtime.run(wait_for(ticket))
    assert (runtime.results, len(runtime.timers)) == ([], 0)
    ticket.settle(error)
    assert runtime.results == [result]


def test_an_unloaded_shard_does_not_report_its_appends_as_durable():
    runtime = Runtime()
    log = runtime.shards.get(0).log
    log.append([RECORD])
    runtime.shards.unload(0)
    log.when_durable(runtime.results.append)
    assert list(map(type, runtime.results)) == [NotCoordinator]


def test_repeated_and_late_replies_are_ignored():
    runtime, repeated, late = Runtime(), Promise(), Promise()
    for reply in (repeated, late):
        runtime.run(runtime.shards.get(0).log.wait(reply, 1000))
    repeated.resolve("first")
    repeated.resolve("second")
    runtime.clock.advance(2)
    runtime.idle()
    late.resolve("late")
    assert runtime.results == ["first", None]


def test_a_large_shard_loads_in_slices():
    runtime = Runtime(20 * RECORDS_PER_STEP)
    with pytest.raises(CoordinatorLoadInProgress):
        runtime.shards.for_key("key")
    runtime.run(runtime.wait(0))
    runtime.idle()
    assert runtime.results == [(0, 20 * RECORDS_PER_STEP)]


@pytest.mark.parametrize(
    ("is_awaited", "busy_steps", "seconds"),
    [(False, (), 0.6), (True, range(100), 0.6), (True, (), 0.1), (True, [50], 0.115)],
)
def test_background_work_pauses_unless_it_is_awaited_and_no_records_arrive(is_awaited, busy_steps, seconds):
    clock, timers = ManualClock(START_WALL_MS), Timers()
    background = shard_services(None, timers, clock).background

    def work():
        for step in range(100):
            clock.advance(0.001)
            background.has_producers |= step in busy_steps
            yield
        durations.append(clock.monotonic() - started_at)

    started_at, task, durations = clock.monotonic(), work(), []
    background.add(task)
    if is_awaited:
        background.hurry(task)
    while (deadline := timers.next_deadline()) is not None:
        clock.advance(max(deadline - clock.monotonic(), 1e-9))
        timers.run_due(clock.monotonic())
    assert durations == [pytest.approx(seconds, rel=0.1)]


def test_a_request_waits_for_no_other_shard_than_its_own():
    runtime = Runtime(20 * RECORDS_PER_STEP)
    runtime.shards.load(1, 3)
    runtime.shards.load(2, 3)
    for partition in (0, 2):
        runtime.run(runtime.wait(partition))
    runtime.idle()
    assert runtime.results == [(2, 0), (0, 20 * RECORDS_PER_STEP)]


def fail_once(runtime, error):
    """Make the next load fail after its last batch."""

    def load(shard):
        del runtime.store.load
        yield from runtime.store.load(shard)
        raise error

    runtime.store.load = load
    runtime.shards.load(0, 4)
    runtime.run(runtime.wait(0))
    runtime.idle()


@pytest.mark.parametrize("error", [KafkaStorageError(), KeyError()])
def test_a_failed_load_ends_the_wait_for_it(error):
    runtime = Runtime(20 * RECORDS_PER_STEP)
    fail_once(runtime, error)
    assert runtime.results == [NotCoordinator]
    assert len(runtime.services.health.outages()) == 1


def test_a_load_that_compaction_overtakes_starts_again_unnoticed(caplog):
    runtime, error = Runtime(20 * RECORDS_PER_STEP), KafkaStorageError()
    error.__cause__ = SegmentReplaced()
    fail_once(runtime, error)
    assert (runtime.results, caplog.messages) == ([(0, 20 * RECORDS_PER_STEP)], [])


def test_unloading_abandons_a_load():
    runtime = Runtime(20 * RECORDS_PER_STEP)
    runtime.run(runtime.wait(0))
    runtime.shards.unload(0)
    runtime.idle()
    assert runtime.results == [NotCoordinator]
    with pytest.raises(NotCoordinator):
        runtime.shards.get(0)


def test_a_new_epoch_ends_all_activity_of_the_old_one():
    runtime = Runtime()
    old = runtime.shards.get(0).log
    old.append([RECORD])
    old.deadline(pytest.fail).set(10)
    runtime.run(old.wait_durable())
    runtime.run(old.sleep(10_000))
    runtime.shards.load(0, 4)
    runtime.idle()
    assert (runtime.results, len(runtime.timers)) == ([NotCoordinator, NotCoordinator], 0)
    with pytest.raises(NotCoordinator):
        old.append([RECORD])
    runtime.store.settle(NotLeaderOrFollower())
    runtime.shards.load(0, 3)
    assert runtime.shards.get(0).log.epoch == 4


def test_a_failed_ticket_unloads_the_shard():
    runtime = Runtime()
    runtime.shards.get(0).log.append([RECORD])
    runtime.store.settle(NotLeaderOrFollower())
    assert runtime.shards.loaded() == []


def test_a_group_shard_drops_offsets_of_topics_deleted_while_it_was_unloaded():
    harness = ConsumerHarness()
    harness.topic("t", 1)
    harness.commit(("t", 0, 7))
    assert harness.committed() == {("t", 0): 7}
    partition = harness.coordinator.shards.partition_of("g")
    harness.coordinator.shards.unload(partition)
    harness.delete_topic("t")
    harness.coordinator.shards.load(partition, 6)
    assert harness.committed() == {}


def test_a_long_load_is_counted_and_logged(caplog):
    caplog.set_level("INFO")
    Runtime()
    assert not caplog.messages
    runtime = Runtime(batches=20 * RECORDS_PER_STEP)
    assert runtime.shards.loading_count == 1
    runtime.idle()
    assert runtime.shards.loading_count == 0
    assert [message.split(" in ")[0].split(";")[0] for message in caplog.messages] == [
        "loading state",
        "loaded 1 partitions of state",
    ]


def test_a_slow_load_of_small_shards_is_logged(caplog):
    caplog.set_level("INFO")
    runtime = Runtime()
    for partition in range(1, 50):
        runtime.shards.load(partition, 3)
    runtime.clock.advance(5)  # clients have occupied the loop
    runtime.idle()
    assert caplog.messages[0].startswith("loading state")
    assert caplog.messages[1].startswith("loaded 50 partitions of state in 5.")


def test_a_load_that_a_shutdown_ends_is_not_logged_as_complete(caplog):
    caplog.set_level("INFO")
    runtime = Runtime(batches=200 * RECORDS_PER_STEP)
    while not caplog.messages:
        runtime.clock.advance(1)
        runtime.timers.run_due(runtime.clock.monotonic())
    assert runtime.shards.is_loading
    runtime.shards.close()
    assert "loaded" not in caplog.text
