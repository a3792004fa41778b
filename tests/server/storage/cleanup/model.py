"""A plain model of retention and the size cap, and random logs on which to compare an engine with it.

The model deletes one segment at a time and adds up all sizes again, in the words of `docs/design/unread.md`.
"""

from dataclasses import dataclass, field
from fractions import Fraction
from math import ceil

from ottla.common.config.log_config import LogConfig
from ottla.errors import OutOfSpace
from ottla.model import TopicPartition
from ottla.server.storage.log.guard_without_broker import GuardWithoutBroker
from ottla.server.storage_interface import ALL_FINISHED
from tests.support.batches import writable_batch

HOUR_MS = 3_600_000
POLICIES = [{"delete"}] * 4 + [{"compact", "delete"}, {"compact"}]


@dataclass
class Segment:
    offsets: range
    age_ms: int
    batch: bytearray

    @property
    def size(self):
        return len(self.batch)


@dataclass
class Log:
    partition: TopicPartition
    config: LogConfig
    segments: list[Segment] = field(default_factory=list)
    start: int = 0
    finished: int = 0

    def delete_first(self):
        self.start = max(self.start, self.segments.pop(0).offsets.stop)

    def is_old(self, segment):
        return "delete" in self.config.cleanup_policy and 0 <= self.config.retention_ms < segment.age_ms

    def is_unfinished(self, offset):
        return bool(self.config.ottla_required_groups) and offset >= self.finished

    def kept_bytes(self, segment, *, keeps_all):
        keeps_all |= self.config.retention_ms == -1 and "delete" in self.config.cleanup_policy
        kept = [one for one in segment.offsets if one >= self.start and (keeps_all or self.is_unfinished(one))]
        return ceil(Fraction(segment.size * len(kept), len(segment.offsets)))

    def has_expired_segment(self):
        if not self.segments:
            return False
        first, *rest = self.segments
        is_too_large = 0 <= self.config.retention_bytes <= sum(one.size for one in rest)
        is_needed = self.is_unfinished(first.offsets[-1])
        is_spared = is_needed and self.config.inherits_retention_bytes
        return (
            first.offsets.stop <= self.start
            or (is_too_large and "delete" in self.config.cleanup_policy and not is_spared)
            or (self.is_old(first) and not is_needed)
        )


class Model(GuardWithoutBroker):
    """Random logs under a random cap. It is also the engine's `RetentionGuard`, which knows the groups' positions."""

    def __init__(self, random, now_ms):
        self.logs = []
        ages = random.sample(range(1, 200), 100)  # all different, and hours apart, so that the clock may move a little
        for topic in "abcd"[: random.randint(1, 4)]:
            config = LogConfig(
                cleanup_policy=frozenset(random.choice(POLICIES)),
                retention_ms=random.choice([-1, 100 * HOUR_MS + HOUR_MS // 2, 1000 * HOUR_MS]),
                retention_bytes=random.choice([-1, -1, -1, 3000]),
                ottla_required_groups=random.choice([(), ("g",)]),
                segment_ms=10_000 * HOUR_MS,
            )
            config = config._replace(inherits_retention_bytes=config.retention_bytes >= 0 and random.random() < 0.5)
            for number in range(random.randint(1, 2)):
                hours = sorted((ages.pop() for _ in range(random.randint(1, 6))), reverse=True)
                self.logs.append(_random_log(random, TopicPartition(topic, number), config, hours, now_ms))
        self.limit = round(self._size() * random.choice([0, 0.2, 0.4, 0.5, 0.6, 0.8, 2]))
        self.blocks = random.random() < 0.5

    def settings(self, cap_setting):
        return {cap_setting: str(self.limit), "ottla.size.cap.policy": "block" if self.blocks else "delete"}

    def finished_offset(self, name):
        (log,) = (one for one in self.logs if one.partition == name)
        return log.finished if log.config.ottla_required_groups else ALL_FINISHED

    def starts(self):
        return {log.partition: log.start for log in self.logs}

    def apply_retention(self):
        for log in self.logs:
            while log.has_expired_segment():
                log.delete_first()

    def apply_cap(self):
        while self._size() > self.limit and (logs := self._logs_that_may_lose()):
            max(logs, key=lambda log: log.segments[0].age_ms).delete_first()

    def apply_cap_to(self, partitions):
        """Choose among all logs, but delete only from these partitions, as one broker of a cluster does."""
        before = [(log, log.start, log.segments.copy()) for log in self.logs]
        self.apply_cap()
        for log, start, segments in before:
            if log.partition not in partitions:
                log.start, log.segments = start, segments

    def _logs_that_may_lose(self):
        if self._size(self._is_ordinary) <= min(self.limit // 10, self.limit - self._exempt_bytes()):
            return []
        return [log for log in self.logs if log.segments and self._is_ordinary(log, log.segments[0])]

    def _is_ordinary(self, log, segment):
        return not self.blocks and log.config.cleanup_policy == {"delete"} and not self._kept_bytes(log, segment)

    def _kept_bytes(self, log, segment):
        return log.kept_bytes(segment, keeps_all=self.blocks)

    def blocked_topics(self):
        """Find the largest size that all topics could keep at once. The topics above it are blocked."""
        if self._size() <= self.limit:
            return set()
        tenth = self.limit // 10
        room = max(self.limit - self._exempt_bytes() - tenth, tenth)
        kept = {log.partition.topic: 0 for log in self.logs}
        for log, segment in self._segments():
            kept[log.partition.topic] += self._kept_bytes(log, segment)
        return {topic for topic, size in kept.items() if sum(min(size, other) for other in kept.values()) > room}

    def refused_by(self, space):
        """Return the topics that an engine's `Space` refuses."""
        refused = set()
        for log in self.logs:
            try:
                space.admit(log.partition, log.config, 1)
            except OutOfSpace:
                refused.add(log.partition.topic)
        return refused

    def _exempt_bytes(self):
        return self._size(lambda log, one: not self._is_ordinary(log, one) and not self._kept_bytes(log, one))

    def _segments(self):
        return [(log, segment) for log in self.logs for segment in log.segments]

    def _size(self, counts=lambda log, segment: True):
        return sum(segment.size for log, segment in self._segments() if counts(log, segment))


def _random_log(random, partition, config, hours, now_ms):
    log, end = Log(partition, config), 0
    for age_ms in (one * HOUR_MS for one in hours):
        count = random.choice([1, 2, 4, 8])
        batch = writable_batch(*[bytes(random.randint(1, 400))] * count, timestamp_ms=now_ms - age_ms)
        log.segments.append(Segment(range(end, end + count), age_ms, batch))
        end += count
    log.finished = random.choice([0, end, random.randint(0, end)])
    log.start = random.choice([0, 0, 0, random.randint(0, end)])
    return log
