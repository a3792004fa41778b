"""What a fetch reads, and which of its partitions have changed since they were last read.

* A *plan* is one Fetch request.
* An *entry* is one partition that the consumer asks for, with the offset to read from.
* A *tracker* has one consumer's entries, and notes which of them have changed.

Without a fetch session, these belong together: a request for three partitions has one plan, three entries and one
tracker, and all end with the request.

In a *fetch session* (KIP-227), the broker remembers the consumer's partitions, so that later requests name only what
is different. The session then owns the entries and the tracker. Each request is a new plan that uses them.

An entry is *idle* if its last read found that the consumer has caught up, and its partition has not changed since.
That empty read is kept, and the partition is not read again. So if one of a session's 1,000 partitions gets a record,
the next request reads only that partition.
"""

from collections.abc import Callable, Collection
from operator import attrgetter
from typing import Final, final

from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicId
from ottla.server.broker.partition import PartitionRead
from ottla.server.storage_interface import Ticket

LONG_ENTRIES: Final = 256
"""A fetch of more partitions than this is processed in steps."""
NOT_SENT: Final = -1

_BY_ORDER: Final = attrgetter("order")


@final
class FetchEntry:
    """One partition of a fetch. `topic` is None while its topic id is unknown."""

    __slots__ = (
        "current_leader_epoch",
        "fetch_offset",
        "idle_read",
        "is_forgotten",
        "last_fetched_epoch",
        "max_bytes",
        "order",
        "partition",
        "pending",
        "sent_high_watermark",
        "sent_log_start_offset",
        "topic",
        "topic_id",
        "watchers",
    )

    def __init__(
        self,
        topic: str | None,
        topic_id: TopicId,
        partition: int,
        fetch_offset: int,
        max_bytes: int,
        current_leader_epoch: int = -1,
        last_fetched_epoch: int = -1,
    ) -> None:
        self.topic = topic
        self.topic_id = topic_id
        self.partition = partition
        self.fetch_offset = fetch_offset
        self.max_bytes = max_bytes
        self.current_leader_epoch = current_leader_epoch
        self.last_fetched_epoch = last_fetched_epoch
        self.idle_read: PartitionRead | None = None
        """The result of the last read, if the consumer had caught up and nothing has changed since."""
        self.pending: Ticket | None = None
        """The load, as from an object store, of the records that the last read could not return yet."""
        self.watchers: dict[FetchEntry, ChangeTracker] | None = None
        """The `Watch.entries` that contains this entry, so that `unwatch` can remove it. None if it is in no watch."""
        # Used only by fetch sessions.
        self.order = 0
        self.is_forgotten = False
        self.sent_high_watermark = NOT_SENT
        self.sent_log_start_offset = NOT_SENT

    def unwatch(self) -> None:
        """Stop receiving the partition's changes."""
        if self.watchers is not None:
            del self.watchers[self]
            if not self.watchers:
                self.watchers.clear()  # frees the table, which deletions do not shrink
            self.watchers = None
        self.idle_read = None


@final
class ChangeTracker:
    """Collects the changes to the partitions of one fetch session, or of one sessionless request."""

    __slots__ = ("_is_retained", "_scope", "active", "entries", "latest", "plans")

    def __init__(self, entries: Collection[FetchEntry], *, is_retained: bool) -> None:
        """With `is_retained`, the entries stay watched between requests, until `release`."""
        self.entries = entries
        self.active: dict[FetchEntry, None] = {}
        """The entries that a session's next pass must read, as an ordered set. The pass skips the other entries."""
        self.plans: list[FetchPlan] = []
        """The requests in progress: more than one only if a session is used on several connections."""
        self.latest: FetchPlan | None = None
        """The request that has begun last, until it ends."""
        self._is_retained = is_retained
        self._scope: object = None

    def mark_changed(self, entry: FetchEntry) -> None:
        """Have the entry read again."""
        if not entry.is_forgotten:
            entry.idle_read = None
            self.active[entry] = None
            for plan in self.plans:
                plan.changed[entry] = None

    def forget(self, entry: FetchEntry) -> None:
        """Stop tracking an entry that was removed from its session."""
        entry.is_forgotten = True
        entry.unwatch()
        self.active.pop(entry, None)

    def begin(self, plan: FetchPlan) -> None:
        """Register a request. If it reads under other rules than the previous one, every entry is read again."""
        if plan.has_session:
            scope: object = (plan.isolation, plan.is_follower, plan.deny_version)
            if self._scope is not None and scope != self._scope:
                for entry in self.entries:
                    self.mark_changed(entry)
            self._scope = scope
        self.plans.append(plan)
        self.latest = plan

    def end(self, plan: FetchPlan) -> None:
        """Unregister a request that has completed or was cancelled."""
        self.plans.remove(plan)
        if self.latest is plan:
            self.latest = None
        if not self._is_retained:
            self.release()

    def release(self) -> None:
        """Stop watching the partitions as soon as no request is in progress."""
        self._is_retained = False
        if not self.plans:
            for entry in self.entries:
                entry.unwatch()

    def active_in_order(self) -> list[FetchEntry]:
        entries = list(self.active)
        if len(entries) > 1:
            entries.sort(key=_BY_ORDER)
        return entries


@final
class FetchPlan:
    """One fetch request: the partitions to read in order, the byte limits and how long to wait.

    With a session's `tracker`, each pass over the plan replaces `entries` with the session's active entries.
    """

    __slots__ = (
        "changed",
        "deny",
        "deny_version",
        "entries",
        "has_session",
        "is_follower",
        "isolation",
        "kept_entry",
        "kept_read",
        "max_bytes",
        "max_wait_ms",
        "min_bytes",
        "tracker",
    )

    def __init__(
        self,
        entries: list[FetchEntry],
        max_wait_ms: int,
        min_bytes: int,
        max_bytes: int,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
        *,
        is_follower: bool = False,
        tracker: ChangeTracker | None = None,
    ) -> None:
        self.entries = entries
        self.max_wait_ms = max_wait_ms
        self.min_bytes = min_bytes
        self.max_bytes = max_bytes
        self.isolation = isolation
        self.is_follower = is_follower
        self.has_session = tracker is not None
        self.tracker = ChangeTracker(entries, is_retained=False) if tracker is None else tracker
        self.deny: Callable[[FetchEntry], KafkaError | None] | None = None
        """Returns the error to report instead of reading an entry, or None. Called before every read."""
        self.deny_version: object = None
        """Must differ from the session's previous request whenever `deny` may decide differently."""
        self.changed: dict[FetchEntry, None] = {}
        """The entries that changed since this request last read them."""
        self.kept_read: PartitionRead | None = None
        """The read that has ended the wait. It is kept so that the response can use it without reading again."""
        self.kept_entry: FetchEntry | None = None
        """The entry to which `kept_read` belongs."""

    @property
    def is_long(self) -> bool:
        """Whether the plan may have so many partitions to read that it must be read in steps."""
        return len(self.tracker.entries) > LONG_ENTRIES

    def close(self) -> None:
        """End the request, and release an unused `kept_read`. Its watches end too, unless a session keeps them."""
        if self.kept_read is not None:
            self.kept_read.release()
            self.kept_read = None
        self.tracker.end(self)
