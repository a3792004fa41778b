"""Retention and the size cap choose first and delete later. Whatever changes in between, they must notice it.

Each test runs the pass again and again, and makes its change one step later each time.
"""

from functools import partial
from itertools import count
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import POLICY_SETTING, SINGLE_CAP
from ottla.errors import OutOfSpace
from ottla.model import TopicId
from ottla.server.storage.log.guard_without_broker import GuardWithoutBroker
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, make_batch

pytestmark = pytest.mark.usefixtures("tiny_caps")

PASS_SECONDS = 300
HOUR_MS = 3_600_000
SEGMENTS = 3
HOURLY = LogConfig(retention_ms=HOUR_MS, file_delete_delay_ms=0)
FOR_EVER = HOURLY._replace(retention_ms=-1)
CAP = {SINGLE_CAP: str(SEGMENTS * len(make_batch()) - 1), POLICY_SETTING: "delete"}
"""One byte less than the log has, which is within the allowance for a backup."""

opened_or_not = pytest.mark.parametrize("is_opened", [True, False], ids=["opened", "unopened"])


class SlowCoordinators(GuardWithoutBroker):
    """They respond in a later step, so that a change can also come while they are asked."""

    def __init__(self, offload):
        self._offload = offload

    def review(self, deletions, done):
        self._offload.call_soon(partial(done, self))


def fill(harness, config, timestamp_ms, topic_id=TOPIC_ID):
    harness.manager.create(TP, topic_id, config)
    for _ in range(SEGMENTS):
        harness.manager.log(TP).roll()
        harness.manager.begin_append(TP, make_batch(timestamp_ms=timestamp_ms), leader_epoch=0)


def take_step(offload):
    """Run one callback, or the work of one thread. Its result reaches the event loop in a later step."""
    if offload.callbacks:
        offload.callbacks.popleft()()
    else:
        work, done = offload.work.popleft()
        work()
        offload.call_soon(partial(done, None))


def interrupted_passes(config, timestamp_ms, properties, *, is_opened):
    """Yield a new harness for each step of the maintenance, stopped before that step. The last has ended its pass."""
    for moment in count():
        clock = ManualClock(START_WALL_MS)
        begin = partial(LogHarness, Path("/data"), config, clock=clock, filesystem=MemoryFileSystem(clock))
        harness = begin()
        fill(harness, config, timestamp_ms)
        if not is_opened:
            harness.stop()
            harness = begin()
            harness.manager.create(TP, TOPIC_ID, config)
        offload = harness.offload
        offload.run_all()

        harness.manager.consult(partial(SlowCoordinators, offload))
        harness.manager.configure_maintenance(BrokerConfig.from_properties(properties))
        clock.advance(PASS_SECONDS)
        harness.timers.run_due(clock.monotonic())
        for _ in range(moment):
            take_step(offload)
        has_ended = not offload.callbacks and not offload.work
        yield harness
        harness.stop()
        if has_ended:
            return


def start_offset(harness):
    """Unlike `offsets`, this opens no log, which would change the rest of the pass."""
    log = harness.manager.loader.opened.get(TP)
    return 0 if log is None else log.log_start_offset


def check_nothing_is_deleted_after(change, passes):
    starts = []
    for harness in passes:
        starts.append(start_offset(harness))
        change(harness)
        start = start_offset(harness)
        harness.offload.run_all()
        assert harness.manager.offsets(TP).log_start_offset == start, f"after step {len(starts) - 1}"
    assert starts[0] == 0 < starts[-1], "without the change, the pass deletes"


def reconfigure(config):
    return lambda harness: harness.manager.configure(TP, config)


def change_cap(properties):
    return lambda harness: harness.manager.configure_maintenance(BrokerConfig.from_properties(properties))


def recreate(harness):
    harness.manager.delete(TP)
    fill(harness, HOURLY, harness.clock.wall_ms(), TopicId(b"another topic id"))


CHANGES = {
    "unlimited retention": reconfigure(FOR_EVER),
    "compacted": reconfigure(HOURLY._replace(cleanup_policy=frozenset({"compact"}))),
    "required group": reconfigure(HOURLY._replace(ottla_required_groups=("billing",))),
    "recreated": recreate,
    "backup": lambda harness: harness.manager.hold.begin(),
}
CHANGES_FOR_RETENTION = CHANGES | {"longer retention": reconfigure(HOURLY._replace(retention_ms=3 * HOUR_MS))}
CHANGES_FOR_CAP = CHANGES | {
    "cap raised": change_cap(CAP | {SINGLE_CAP: str(1 << 30)}),
    "cap removed": change_cap({}),
}


@opened_or_not
@pytest.mark.parametrize("change", CHANGES_FOR_RETENTION.values(), ids=CHANGES_FOR_RETENTION)
def test_retention_deletes_nothing_that_a_change_has_saved(change, is_opened):
    passes = interrupted_passes(HOURLY, START_WALL_MS - 2 * HOUR_MS, {}, is_opened=is_opened)
    check_nothing_is_deleted_after(change, passes)


@opened_or_not
@pytest.mark.parametrize("change", CHANGES_FOR_CAP.values(), ids=CHANGES_FOR_CAP)
def test_the_cap_deletes_nothing_that_a_change_has_saved(change, is_opened):
    passes = interrupted_passes(HOURLY, START_WALL_MS, CAP, is_opened=is_opened)
    check_nothing_is_deleted_after(change, passes)


def test_the_cap_deletes_no_record_once_its_policy_is_block():
    passes = interrupted_passes(HOURLY, START_WALL_MS, CAP, is_opened=True)
    check_nothing_is_deleted_after(change_cap(CAP | {POLICY_SETTING: "block"}), passes)


def recreate_empty(harness):
    harness.manager.delete(TP)
    harness.manager.create(TP, TopicId(b"another topic id"), FOR_EVER)


REMEDIES = {
    "recreated": recreate_empty,
    "cap raised": change_cap({SINGLE_CAP: str(1 << 30), POLICY_SETTING: "block"}),
    "cap removed": change_cap({}),
}


def is_refused(harness):
    try:
        harness.manager.directory_admin.space.admit(TP, FOR_EVER, 1)
    except OutOfSpace:
        return True
    return False


@pytest.mark.parametrize("remedy", REMEDIES.values(), ids=REMEDIES)
def test_a_check_refuses_no_topic_for_a_reason_that_has_ended(remedy):
    blocking_cap = CAP | {POLICY_SETTING: "block"}
    for harness in interrupted_passes(FOR_EVER, START_WALL_MS, blocking_cap, is_opened=True):
        was_refused = is_refused(harness)
        remedy(harness)
        harness.offload.run_all()
        assert not is_refused(harness)
    assert was_refused, "without the remedy, the check refuses the topic"
