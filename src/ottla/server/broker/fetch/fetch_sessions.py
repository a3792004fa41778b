"""Incremental fetch sessions (KIP-227).

A session stores a client's partitions, their fetch offsets and the offsets last sent for each. Incremental requests and
responses list only what changed. The epoch arithmetic, the order of checks and the eviction rules are Kafka's.
"""

from collections.abc import Callable, Sequence
from typing import Final, final

from ottla.common.clock import Clock
from ottla.errors import FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch
from ottla.model import TopicId
from ottla.server.broker.fetch.plan import NOT_SENT, ChangeTracker, FetchEntry
from ottla.server.broker.partition import PartitionRead

NO_SESSION: Final = 0
INITIAL_EPOCH: Final = 0
"""The epoch of a full request that creates a session."""
FINAL_EPOCH: Final = -1
"""The epoch of a full request that uses no session."""
LAST_EPOCH: Final = 2**31 - 1
MAX_SESSION_ID: Final = 2**31 - 1
_LARGE_PEAK_DIVISOR: Final = 16
"""A peak is large once the sessions have held more than this fraction of the partitions that they may hold."""

type PartitionKey = tuple[TopicId | str, int]
"""A partition as the client identifies it: topic id (from Fetch v13) or topic name, and partition number."""


@final
class FetchSession:
    """One client's partitions, which are read in the order of `FetchEntry.order`."""

    __slots__ = ("_last_order", "created", "entries", "epoch", "last_used", "session_id", "tracker", "uses_topic_ids")

    def __init__(
        self, session_id: int, entries: dict[PartitionKey, FetchEntry], now: float, *, uses_topic_ids: bool
    ) -> None:
        self.session_id = session_id
        self.entries = entries
        self.tracker = ChangeTracker(entries.values(), is_retained=True)
        self.uses_topic_ids = uses_topic_ids
        self.epoch = next_epoch(INITIAL_EPOCH)
        self.created = now
        self.last_used = now
        self._last_order = 0
        for entry in entries.values():
            self.move_to_end(entry)
            self.tracker.mark_changed(entry)

    def update(self, requested: dict[PartitionKey, FetchEntry], forgotten: Sequence[PartitionKey]) -> None:
        """Apply an incremental request: add or update the requested partitions, then remove the forgotten ones."""
        for key, new in requested.items():
            entry = self.entries.setdefault(key, new)
            if entry is new:
                self.move_to_end(entry)
            else:
                entry.fetch_offset = new.fetch_offset
                entry.max_bytes = new.max_bytes
                entry.current_leader_epoch = new.current_leader_epoch
                entry.last_fetched_epoch = new.last_fetched_epoch
                entry.pending = None
                if new.topic is not None:
                    entry.topic = new.topic
            self.tracker.mark_changed(entry)
        for key in forgotten:
            if key in self.entries:
                self.tracker.forget(self.entries.pop(key))

    def move_to_end(self, entry: FetchEntry) -> None:
        """Read the entry last from now on."""
        self._last_order += 1
        entry.order = self._last_order


def next_epoch(epoch: int) -> int:
    """Return the following epoch. It wraps to 1, because 0 requests a new session."""
    return 1 if epoch == LAST_EPOCH else epoch + 1


@final
class FetchContext:
    """The session of one request, if it has one, and which partitions its response includes."""

    __slots__ = ("_epoch", "is_incremental", "session")

    def __init__(self, session: FetchSession | None, *, is_incremental: bool) -> None:
        self.session = session
        self.is_incremental = is_incremental
        self._epoch = FINAL_EPOCH if session is None else session.epoch

    @property
    def session_id(self) -> int:
        return NO_SESSION if self.session is None else self.session.session_id

    @property
    def is_overtaken(self) -> bool:
        """Whether the session received a later request while this one was waiting."""
        return self.is_incremental and self.session is not None and self.session.epoch != self._epoch

    def include(self, entry: FetchEntry, read: PartitionRead) -> bool:
        """Return whether the response includes this partition, and record it as sent. Call once per entry, in order.

        An error is always included, and so is the first result after it.
        """
        session = self.session
        if session is None:
            return True
        offsets = read.offsets
        has_changed = (
            read.size_bytes > 0
            or read.error is not None
            or read.diverging_epoch is not None
            or offsets.high_watermark != entry.sent_high_watermark
            or offsets.log_start_offset != entry.sent_log_start_offset
        )
        entry.sent_high_watermark = offsets.high_watermark
        entry.sent_log_start_offset = offsets.log_start_offset
        if read.error is not None:
            entry.sent_high_watermark = NOT_SENT
            entry.pending = None  # the next request retries a failed load
        elif entry.idle_read is read:
            # The consumer has caught up, and the partition has not changed since this read. So the session's later
            # requests skip it, until `ChangeTracker.mark_changed` makes it active again (see `watches.py`).
            session.tracker.active.pop(entry, None)
        elif read.size_bytes > 0 and self.is_incremental:
            session.move_to_end(entry)  # so that a busy partition cannot starve the others
        return has_changed or not self.is_incremental


class FetchSessions:
    """The cache of sessions.

    `slots` is max.incremental.fetch.session.cache.slots, `eviction_seconds` comes from
    min.incremental.fetch.session.eviction.ms. `max_entries` limits the partitions of all sessions together.
    """

    __slots__ = (
        "_clock",
        "_eviction_seconds",
        "_max_entries",
        "_new_id",
        "_peak_entries",
        "_sessions",
        "_slots",
        "entry_count",
    )

    def __init__(
        self,
        clock: Clock,
        new_id: Callable[[], int],
        *,
        slots: int = 1000,
        eviction_seconds: float = 120.0,
        max_entries: int = 2**31,
    ) -> None:
        self._max_entries = max_entries
        self._peak_entries = 0  # since the cache was last empty
        self.entry_count = 0
        self._clock = clock
        self._new_id = new_id
        self._slots = slots
        self._eviction_seconds = eviction_seconds
        self._sessions: dict[int, FetchSession] = {}  # in order of last use

    def __len__(self) -> int:
        return len(self._sessions)

    def find(self, session_id: int) -> FetchSession | None:
        """Return a session without counting it as used."""
        return self._sessions.get(session_id)

    def resume(
        self,
        session_id: int,
        session_epoch: int,
        requested: dict[PartitionKey, FetchEntry],
        forgotten: Sequence[PartitionKey] = (),
        *,
        uses_topic_ids: bool = False,
    ) -> FetchContext:
        """Create, update or close the request's session, and return its context.

        Raises `FetchSessionIdNotFound`, `InvalidFetchSessionEpoch` (the session does not advance) and
        `FetchSessionTopicIdError` when a session would change between names and ids.
        """
        if session_epoch in (INITIAL_EPOCH, FINAL_EPOCH):
            self._remove(session_id)
            if session_epoch == FINAL_EPOCH:
                return FetchContext(None, is_incremental=False)
            return FetchContext(self._maybe_create(requested, uses_topic_ids), is_incremental=False)
        session = self._sessions.get(session_id)
        if session is None:
            raise FetchSessionIdNotFound
        if session.epoch != session_epoch:
            raise InvalidFetchSessionEpoch
        if session.uses_topic_ids != uses_topic_ids:
            raise FetchSessionTopicIdError
        self.entry_count -= len(session.entries)
        session.update(requested, forgotten)
        self.entry_count += len(session.entries)
        if self.entry_count > self._max_entries:  # the client starts over, and then gets no session
            self._remove(session_id)
            raise FetchSessionIdNotFound
        del self._sessions[session_id]
        if not session.entries:
            return FetchContext(None, is_incremental=False)
        self._sessions[session_id] = session
        session.last_used = self._clock.monotonic()
        session.epoch = next_epoch(session.epoch)
        return FetchContext(session, is_incremental=True)

    def abandon(self, session_id: int) -> None:
        """Note that a session's connection has closed. Its client rarely resumes it, so it goes if memory matters.

        Memory matters from a large peak until the cache is empty. For example, if 160,000 partitions fit, abandoned
        sessions stay as long as there have never been more than 10,000. After that even the last ones go, because their
        scattered objects would keep all the memory pages of the peak in use.
        """
        self._peak_entries = max(self._peak_entries, self.entry_count)
        if self._peak_entries > self._max_entries // _LARGE_PEAK_DIVISOR:
            self._remove(session_id)
        if not self.entry_count:
            self._peak_entries = 0

    def discard_response(self, context: FetchContext) -> int:
        """Return the session id for a response that omits its partitions. A new session is closed, as in Kafka."""
        if context.is_incremental:
            return context.session_id
        self._remove(context.session_id)
        return NO_SESSION

    def _maybe_create(self, requested: dict[PartitionKey, FetchEntry], uses_topic_ids: bool) -> FetchSession | None:
        """Create a session, unless the request is empty or no slot can be freed."""
        now = self._clock.monotonic()
        if not requested or not self._free_entries(len(requested), now) or not self._free_slot(len(requested), now):
            return None
        session_id = self._new_id()
        while session_id in self._sessions or not 0 < session_id <= MAX_SESSION_ID:
            session_id = self._new_id()
        session = FetchSession(session_id, requested, now, uses_topic_ids=uses_topic_ids)
        self._sessions[session_id] = session
        self.entry_count += len(requested)
        return session

    def _free_entries(self, entry_count: int, now: float) -> bool:
        """Return whether this many partitions fit, evicting stale sessions if necessary."""
        while self.entry_count + entry_count > self._max_entries:
            oldest = next(iter(self._sessions.values()), None)
            if oldest is None or now - oldest.last_used <= self._eviction_seconds:
                return False
            self._remove(oldest.session_id)
        return True

    def _free_slot(self, entry_count: int, now: float) -> bool:
        """Return whether a slot is free, evicting a stale session or an old and smaller one if necessary."""
        if len(self._sessions) < self._slots:
            return True
        if not self._sessions:
            return False
        oldest = next(iter(self._sessions.values()))
        if now - oldest.last_used > self._eviction_seconds:
            self._remove(oldest.session_id)
            return True
        smallest = min(self._sessions.values(), key=lambda session: len(session.entries))
        if now - smallest.created > self._eviction_seconds and len(smallest.entries) < entry_count:
            self._remove(smallest.session_id)
            return True
        return False

    def _remove(self, session_id: int) -> None:
        if session_id in self._sessions:
            session = self._sessions.pop(session_id)
            self.entry_count -= len(session.entries)
            session.tracker.release()
