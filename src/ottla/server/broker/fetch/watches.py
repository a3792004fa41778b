"""Knows which fetches must read a partition again when it changes. `plan.py` defines plan, entry and tracker.

A consumer that has caught up asks for the same offsets again and again, possibly in thousands of partitions. To spare
those reads, the broker keeps the empty result until the partition changes. Suppose that a partition ends at offset 40:

1. Consumer A reads at 40, and finds nothing. `add` creates a *watch* for the partition, which holds A's entry and the
   empty read.
2. Consumer B asks for offset 40 too. `find_idle_read` gives it the same empty read, and `add` adds B's entry.
3. A record arrives, and `fire` removes the watch. It marks both entries as changed, and returns the plans of A and B,
   so that `FetchReader` can wake them.
4. Each fetch reads its changed entry again, and calls `add` for a new watch. So a fetch that still has too few bytes
   hears of the next record too.

Only a read renews a watch. A fetch session that its consumer has abandoned therefore adds no work to later appends.

A change that nobody reported would leave a consumer with its empty result although there are new records. So whatever
alters a read, such as a new high watermark, a deletion or lost leadership, must call `FetchReader.notify`.
"""

from collections.abc import Callable
from functools import partial
from typing import final

from ottla.model import IsolationLevel
from ottla.server.broker.fetch.plan import ChangeTracker, FetchEntry, FetchPlan
from ottla.server.broker.partition import Partition, PartitionRead


@final
class Watch:
    """The entries that wait for one partition's next change, and an empty read that stays valid until then."""

    __slots__ = ("entries", "idle_isolation", "idle_offset", "idle_read")

    def __init__(self) -> None:
        self.entries: dict[FetchEntry, ChangeTracker] = {}
        """Each entry with its tracker, which is notified of the change."""
        self.idle_read: PartitionRead | None = None
        """The latest read that had caught up. It holds only for `idle_offset` and `idle_isolation`."""
        self.idle_offset = 0
        self.idle_isolation: IsolationLevel | None = None


@final
class Watches:
    """The watches of one broker."""

    __slots__ = ("_on_loaded", "by_partition")

    def __init__(self, on_loaded: Callable[[list[Partition]], None]) -> None:
        """`on_loaded` is called with a partition when records that a read could not return yet have been loaded."""
        self._on_loaded = on_loaded
        self.by_partition: dict[Partition, Watch] = {}

    def add(self, entry: FetchEntry, plan: FetchPlan, read: PartitionRead) -> None:
        """Have the entry marked as changed when `read` becomes outdated.

        Call this directly after the read. If other work ran in between, an append could go unnoticed.
        """
        partition, tracker = read.source, plan.tracker
        if partition is None or entry.is_forgotten:
            return  # the read has failed, or the consumer has removed the partition from its session
        watch = self.by_partition.get(partition)
        if watch is None:
            watch = self.by_partition[partition] = Watch()
        if entry.watchers is None:  # the entry is not in the watch yet
            watch.entries[entry] = tracker
            entry.watchers = watch.entries  # so that `FetchEntry.unwatch` can take the entry out again

        if read.is_caught_up:
            watch.idle_read = read
            watch.idle_offset = entry.fetch_offset
            watch.idle_isolation = plan.isolation
            # A session can have two plans in progress: a client may send its next request on another connection while
            # the previous one still waits. Both plans share this entry, but may differ in their isolation level. So
            # only the newer plan may leave its result in the entry.
            if tracker.latest is plan:
                entry.idle_read = read

        # The read may be empty only because its records are still being loaded, as from an object store. The end of
        # that load then counts as a change. The entry remembers the load, so that it subscribes to each load only once.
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
        """End the watches of these partitions, and mark their entries as changed.

        Returns the plans in progress that use one of those entries, whether they are waiting or still reading. A plan
        appears once for each such entry. An entry whose watch has already fired adds no plan until it is read again.
        """
        plans: list[FetchPlan] = []
        for partition in partitions:
            watch = self.by_partition.pop(partition, None)
            if watch is not None:
                for entry, tracker in watch.entries.items():
                    entry.watchers = None
                    tracker.mark_changed(entry)
                    plans += tracker.plans
        return plans
