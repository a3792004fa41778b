"""Each number that is announced before a loss is compared with what the broker then deletes or delivers."""

import re
from contextlib import ExitStack
from itertools import count
from typing import NamedTuple

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from ottla.client import ProducerSettings, TopicPartition, sync
from ottla.client.admin import ConfigResource
from ottla.common.inputs.doubts import Doubts
from ottla.toolkit.manage.backlog import find_without_records
from ottla.toolkit.manage.losses import loss_of_topic
from ottla.toolkit.manage.offset_reset import plan_reset
from ottla.toolkit.manage.positions import RESET, parse_position
from ottla.toolkit.manage.setting_changes import check_change
from ottla.toolkit.manage.unread import measure_all_groups, measure_in_detail

NAMES = (f"t{number}" for number in count())
MINUTE_MS = 60_000


class Write(NamedTuple):
    """Records of one size, or with the outcome of their transaction. Then some minutes pass."""

    partition: int
    records: int
    size_bytes: int
    outcome: str
    minutes: int


WRITES = st.lists(
    st.builds(
        Write,
        partition=st.integers(0, 2),
        records=st.integers(1, 8),
        size_bytes=st.sampled_from([1, 1, 300, 3000]),
        outcome=st.sampled_from(["plain", "commit", "abort"]),
        minutes=st.sampled_from([0, 0, 7]),
    ),
    max_size=4,
)
LIMITS = st.one_of(
    st.tuples(st.just("retention.bytes"), st.integers(0, 9000)),
    st.tuples(st.just("retention.ms"), st.integers(1, 30).map(lambda minutes: minutes * MINUTE_MS)),
)


class Scene:
    """A topic that has grown from one partition to three since its two groups, `reader` and `queue`, have stopped."""

    def __init__(self, broker, admin, producers, before, after, position):
        self.broker, self.admin, self.topic = broker, admin, next(NAMES)
        self.reader, self.queue = f"{self.topic}-reader", f"{self.topic}-queue"
        broker.create_topic(self.topic, partitions=1, configs={"internal.segment.bytes": "3200"})
        with ExitStack() as stack:
            self._write(stack, producers, [one._replace(partition=0) for one in before])
        first = TopicPartition(self.topic, 0)
        self.position = min(position, admin.groups.lag(self.reader, [first])[0].high_watermark)
        admin.groups.commit(self.reader, {first: self.position})
        admin.share_groups.alter_offsets(self.queue, {first: self.position})
        admin.grow_topic(self.topic, 3)
        with ExitStack() as stack:
            self._write(stack, producers, after)

    def _write(self, stack, producers, writes):
        """A new producer knows the topic's partitions at once."""
        plain, transactional = (stack.enter_context(make()) for make in producers)
        for one in writes:
            producer = plain if one.outcome == "plain" else transactional
            if producer is transactional:
                producer.begin_transaction()
            for _ in range(one.records):
                producer.send_and_wait(self.topic, b"v" * one.size_bytes, partition=one.partition)
            if producer is transactional:
                getattr(producer, f"{one.outcome}_transaction")()
            if one.minutes:
                self.broker.advance(one.minutes * 60)

    def stored(self, *, uncommitted):
        return {(one.partition, one.offset) for one in self.broker.records(self.topic, uncommitted=uncommitted)}

    def unread(self, records):
        return {(partition, offset) for partition, offset in records if partition or offset >= self.position}

    def measure(self, name):
        """Return a group's rows and progress, on which its own page and the list of all groups must agree."""
        group = self.admin.groups.describe([name])[name]
        rows, progress = self.admin.call(lambda admin: measure_in_detail(admin, [group]))[name]
        (listed,) = (one for group, one in self.admin.call(measure_all_groups) if group.group_id == name)
        assert (listed.unread, listed.missed) == (progress.unread, progress.missed)
        return rows, progress

    def warning_of(self, changes):
        async def check(admin):
            with Doubts(warnings.append).applied():
                await check_change(admin, ConfigResource.topic(self.topic), changes, now_ms)

        warnings, now_ms = [], self.broker.now_ms
        self.admin.call(check)
        return "".join(warnings)

    def run_queue(self):
        jobs = []
        with sync.ShareConsumer(self.broker.address, group=self.queue) as worker:
            worker.subscribe(self.topic)
            worker.process(jobs.append, until_end=True)
        return len(jobs)


def number_in(text, pattern):
    return int(found[1].replace(",", "")) if (found := re.search(pattern, text)) else 0


SMALL_THEN_LARGE = [Write(0, 8, 1, "plain", 0), Write(0, 8, 1, "abort", 0), Write(0, 3, 3000, "plain", 0)]


@pytest.mark.slow
@settings(max_examples=4, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(before=WRITES, after=WRITES, position=st.integers(0, 20), limit=LIMITS)
@example(SMALL_THEN_LARGE, [Write(1, 8, 300, "plain", 0)], 12, ("retention.bytes", 6000))
@example([Write(0, 3, 1, "commit", 0)], [Write(2, 5, 1, "plain", 0)], 3, ("retention.ms", 2 * MINUTE_MS))
def test_no_announced_number_is_too_low(ottla_broker, monkeypatch, before, after, position, limit):
    for module in ("losses", "impact"):
        monkeypatch.setattr(f"ottla.toolkit.manage.{module}.MAX_SECONDS", 60)
    producers = [
        lambda: sync.Producer(ottla_broker.address, settings=ProducerSettings(linger_ms=0)),
        lambda: sync.Producer(ottla_broker.address, settings=ProducerSettings(linger_ms=0, transactional_id="writer")),
    ]
    with sync.Admin(ottla_broker.address) as admin:
        scene = Scene(ottla_broker, admin, producers, before, after, position)
        written, committed = scene.stored(uncommitted=True), scene.stored(uncommitted=False)

        # Every count of the backlog is the same, and it includes the aborted records.
        rows, progress = scene.measure(scene.queue)
        plan = admin.call(lambda it: plan_reset(it, scene.queue, parse_position("end", RESET, 0), [], []))
        topic = admin.describe_topic(scene.topic)
        loss = admin.call(lambda it: loss_of_topic(it, topic))
        assert progress.unread == sum(one.skipped for one in plan.changes) == loss.by_group[scene.queue]
        assert progress.unread == loss.by_group[scene.reader] >= len(scene.unread(written))
        with_records = {partition for partition, _ in scene.unread(committed)}
        without_records = {row.partition for row in rows if row.unread and row.partition.partition not in with_records}
        assert admin.call(lambda it: find_without_records(it, rows)) == without_records

        # A lower limit deletes no more than was announced, and costs no group more.
        changes = {limit[0]: str(limit[1])}
        warning = scene.warning_of(changes)
        admin.alter_configs({ConfigResource.topic(scene.topic): changes})
        ottla_broker.advance(9 * 60)
        deleted = written - scene.stored(uncommitted=True)
        lost = len(scene.unread(deleted))
        assert number_in(warning, r"deletes up to ([\d,]+)") >= len(deleted), warning
        for name in (scene.reader, scene.queue):
            assert number_in(warning, rf"'{name}' has yet to read up to ([\d,]+)") >= lost, warning
            _, progress = scene.measure(name)
            assert sum(progress.missed.values()) + progress.deleted_before_start >= lost

        admin.alter_configs({ConfigResource.topic(scene.topic): {limit[0]: "-1"}})
        waiting = scene.measure(scene.queue)[1].unread
        assert waiting >= len(scene.unread(scene.stored(uncommitted=False))) == scene.run_queue()
        admin.delete_topic(scene.topic)
        admin.groups.delete([scene.reader, scene.queue])
