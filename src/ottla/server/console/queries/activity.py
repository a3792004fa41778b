"""Throughput and lag over time. Samples are taken only while the overview is open, so an idle console is free."""

import asyncio
from collections import Counter, deque
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.admin.transactions import TransactionDescription
from ottla.client.network.metadata import TopicInfo
from ottla.common.clock import Clock
from ottla.errors import UnsupportedVersion
from ottla.model import LATEST_TIMESTAMP
from ottla.server.console.charts import Sample
from ottla.server.console.queries.lag import GroupRow, list_groups
from ottla.server.console.queries.partitions import Offsets, all_topics, offsets_at
from ottla.toolkit.manage.lag_causes import find_old_transactions
from ottla.toolkit.manage.sizes import partitions_of

REGISTRY_TOPIC: Final = "_schemas"
HISTORY_MS: Final = 15 * 60_000
MIN_INTERVAL_MS: Final = 900
MAX_PAUSE_MS: Final = 15_000
"""A visible overview waits at most 10 s between requests. After a longer pause, the charts start again."""


class Activity:
    """One session's samples. `rates` has the latest records per second by topic, or None after a pause."""

    def __init__(self, admin: Admin, clock: Clock) -> None:
        self._admin = admin
        self._clock = clock
        self._lock = asyncio.Lock()
        self._ends: Offsets = {}
        self._sampled_ms = -HISTORY_MS
        self.topics: list[TopicInfo] = []
        self.groups: list[GroupRow] = []
        self.lists_groups = True
        self.old_transactions: list[TransactionDescription] | None = None
        """None if they could not be listed."""
        self.rates: dict[str, float] | None = None
        self.throughput: deque[Sample] = deque()
        self.lag: deque[Sample] = deque()

    async def sample(self) -> None:
        """Take a sample, unless another browser tab just did. Raises `KafkaError`."""
        async with self._lock:
            pause_ms = self._clock.wall_ms() - self._sampled_ms  # without this sample's duration
            if 0 <= pause_ms < MIN_INTERVAL_MS:
                return
            topics = [topic for topic in await all_topics(self._admin) if not topic.is_internal]
            try:
                groups, self.lists_groups = await list_groups(self._admin, self._clock.wall_ms()), True
            except UnsupportedVersion:
                groups, self.lists_groups = [], False
            self.old_transactions = await find_old_transactions(self._admin, self._clock.wall_ms())
            ends = await offsets_at(self._admin, partitions_of(topics), LATEST_TIMESTAMP)
            self.topics, self.groups = topics, groups
            self._record(ends, self._clock.wall_ms(), pause_ms)

    def busiest_topics(self) -> list[TopicInfo]:
        """Return the applications' topics by their current rate, and then by how many records they ever got."""
        rates = self.rates or {}
        written: Counter[str] = Counter()
        for partition, end in self._ends.items():
            written[partition.topic] += end
        topics = [topic for topic in self.topics if topic.name != REGISTRY_TOPIC]
        return sorted(topics, key=lambda topic: (-rates.get(topic.name, 0), -written[topic.name]))

    def _record(self, ends: Offsets, now_ms: int, pause_ms: int) -> None:
        elapsed_ms = now_ms - self._sampled_ms
        self.rates = None
        if pause_ms > MAX_PAUSE_MS or elapsed_ms <= 0:  # nobody has watched, or the clock was set back
            self.throughput.clear()
            self.lag.clear()
        else:
            written: Counter[str] = Counter()
            for partition, end in ends.items():
                written[partition.topic] += max(0, end - self._ends.get(partition, end))
            self.rates = {topic: count * 1000 / elapsed_ms for topic, count in written.items()}
            rate = sum(self.rates.values())
            if not self.throughput:
                self.throughput.append((self._sampled_ms, rate))
            self.throughput.append((now_ms, rate))
        self.lag.append((now_ms, sum(group.lag or 0 for group in self.groups)))
        for series in (self.throughput, self.lag):
            while series and series[0][0] < now_ms - HISTORY_MS:
                series.popleft()
        self._ends, self._sampled_ms = ends, now_ms
