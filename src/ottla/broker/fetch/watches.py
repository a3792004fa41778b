"""Knows which fetches must read a partition again when it changes.

A consumer that has caught up asks for the same offsets again and again, possibly in thousands of partitions. To spare
those reads, a fetch *watches* the partitions that it has read, and keeps the empty result until the partition changes.
Fetches that wait at the same offset share that result.

A change that nobody reported would leave a consumer with its empty result although there are new records. So whatever
alters a read, such as a new high watermark, a deletion or lost leadership, must call `FetchReader.notify`.

A watch fires once, and the next read renews it. An abandoned fetch session therefore adds no work to later appends.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import final

from ottla.broker.fetch.plan import ChangeTracker, FetchEntry, FetchPlan
from ottla.broker.partition import Partition, PartitionRead
from ottla.model import IsolationLevel


@final
class Watch:
    """The entries that wait for a partition's next change, and a caught-up read that stays valid until then."""

    __slots__ = ("entries", "idle_isolation", "idle_offset", "idle_read")

    def __init__(self) -> None:
        self.entries: dict[FetchEntry, ChangeTracker] = {}
        self.idle_read: PartitionRead | None = None
        self.idle_offset = 0
        self.idle_isolation: IsolationLevel | None = None


@final
class Watches:
    """The watches of one broker."""

    __slots__ = ("_on_loaded", "by_partition")

    def __init__(self, on_loaded: Callable[[list[Partition]], None]) -> None:
        """`on_loaded` is told of a partition when the data that a read was waiting for has been loaded."""
        self._on_loaded = on_loaded
        self.by_partition: dict[Partition, Watch] = {}

    def add(self, entry: FetchEntry, plan: FetchPlan, read: PartitionRead) -> None:
        """Have the entry marked as changed when `read` becomes outdated.

        Call this directly after the read. If other work ran in between, an append could go unnoticed.
        """
        partition, tracker = read.source, plan.tracker
        if partition is None or entry.is_forgotten:
            return
        watch = self.by_partition.get(partition)
        if watch is None:
            watch = self.by_partition[partition] = Watch()
        if entry.watchers is None:
            watch.entries[entry] = tracker
            entry.watchers = watch.entries
        if read.is_caught_up:
            watch.idle_read = read
            watch.idle_offset = entry.fetch_offset
            watch.idle_isolation = plan.isolation
            # A session's entries are shared with its later requests, which may read under another isolation level.
            if tracker.latest is plan:
                entry.idle_read = read
        if read.pending is not entry.pending:
            entry.pending = read.pending
            if read.pending is not None:
                read.pending.on_done(partial(self._on_loaded, [partition]))

    def find_idle_read(self, partition: Partition, offset: int, isolation: IsolationLevel) -> PartitionRead | None:
        """Return the empty result that any fetch has got at this offset, unless the partition has changed since."""
        watch = self.by_partition.get(partition)
        if watch is None or offset != watch.idle_offset or isolation is not watch.idle_isolation:
            return None
        return watch.idle_read

    def fire(self, partitions: list[Partition]) -> list[FetchPlan]:
        """End the watches of changed partitions, mark their entries, and return the affected requests in progress."""
        plans: list[FetchPlan] = []
        for partition in partitions:
            watch = self.by_partition.pop(partition, None)
            if watch is not None:
                for entry, tracker in watch.entries.items():
                    entry.watchers = None
                    tracker.mark_changed(entry)
                    plans += tracker.plans
        return plans
