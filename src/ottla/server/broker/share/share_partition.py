"""`SharePartition`: one group's delivery from one partition, during one leader epoch.

It connects a `Window` to the log, the clock and the share coordinator. Locks are not stored: after a failover, the
records that were locked are available again.
"""

import logging
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from ottla.common.config.offset_reset import OffsetReset
from ottla.common.records.excerpts import Excerpts
from ottla.errors import InvalidRequest, KafkaError, NotLeaderOrFollower, UnknownServerError, UnknownTopicOrPartition
from ottla.model import IsolationLevel
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.deadlines import Deadline
from ottla.server.broker.runtime.share_state import (
    ACQUIRED,
    UNSET,
    ShareKey,
    ShareState,
    StateCall,
    StateOperation,
    StateRun,
)
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import when_available
from ottla.server.broker.share import acquisition
from ottla.server.broker.share.acquisition import Demand
from ottla.server.broker.share.blockage import Blockage
from ottla.server.broker.share.dead_letters import DeadLetters
from ottla.server.broker.share.given_up import GivenUp
from ottla.server.broker.share.log_reader import LogReader, ShareChunk
from ottla.server.broker.share.settings import GroupRules, Rules
from ottla.server.broker.share.state_writer import Outcome, StateWriter
from ottla.server.broker.share.window import Acknowledgement, OffsetSpan, Window
from ottla.server.broker.view import BrokerView
from ottla.server.storage_interface import Pending, Ticket

MAX_WHOLE_BYTES: Final = 32 * 1024
"""A batch of up to this size is always sent whole, because an excerpt would save too little."""

_log = logging.getLogger(__name__)


class AcquiredBatches(NamedTuple):
    """Batches, and which of their offsets were acquired."""

    records: bytes | memoryview = b""
    acquired: Sequence[StateRun] = ()


class SharePartition:
    """`on_change` is called when records may have become available, or the partition idle or closed."""

    def __init__(
        self,
        broker: BrokerView,
        key: ShareKey,
        partition: Partition,
        rules: GroupRules,
        given_up: GivenUp,
        excerpts: Excerpts,
        on_change: Callable[[SharePartition], None],
    ) -> None:
        self.key = key
        self.partition = partition
        self.leader_epoch = partition.leader_epoch
        self.error: KafkaError | None = None
        """Why it was closed."""
        self.is_loading = False
        self._broker = broker
        self._rules = rules
        self._given_up = given_up
        self._excerpts = excerpts
        self._blockage = Blockage(broker, key.group_id, partition.topic_partition)
        self._on_change = on_change
        self._calls = broker.share_calls(lambda: self.error is None)
        self._reader = LogReader(partition, broker.offload)
        self._dead_letters = DeadLetters(broker, key.group_id, partition, self._calls, given_up)
        self._window = Window(UNSET)
        self._writer = StateWriter(key, ShareState(), self._window, self._calls)
        self._expiry = Deadline(broker.timers, broker.clock, self._expire_locks)
        self._expires_at = math.inf
        self._pending: Ticket | None = None
        self._empty_range = range(0)
        self._is_archiving = False

    @property
    def is_idle(self) -> bool:
        """Whether nothing would be lost by closing it."""
        is_busy = self.is_loading or self._is_archiving or self._writer.is_writing or self._writer.is_dirty
        return not is_busy and not any(self._window.in_state(ACQUIRED))

    def close(self, error: KafkaError) -> None:
        if self.error is None:
            self.error = error
            self._expiry.cancel()
            self._dead_letters.resolve_problem()
            self._blockage.end()
            self._excerpts.forget(self)
            self._on_change(self)
            self._writer.finish_waiting(error)

    # -- loading --

    def refresh(self) -> None:
        """Load the stored state, or check that it has not been reset or deleted since. Nothing notifies the leader."""
        if not self.is_loading:
            self.is_loading = True
            self._spawn(self._load() if self._window.start_offset == UNSET else self._verify())

    def _load(self) -> Steps[None]:
        self._broker.topics.persist_leader_epoch(self.partition)
        call = StateCall(StateOperation.READ, self.key, ShareState(leader_epoch=self.leader_epoch))
        (stored,) = yield from self._calls.state([call])
        if isinstance(stored, KafkaError):  # clients retry only a few errors
            error = UnknownTopicOrPartition if isinstance(stored, InvalidRequest) else NotLeaderOrFollower
            raise error(f"cannot load the share state: {stored}")
        start_offset = stored.start_offset
        if start_offset < 0:
            start_offset = yield from self._find_reset_offset()
        self._window = Window(start_offset, stored.runs)
        self._writer = StateWriter(self.key, stored._replace(leader_epoch=self.leader_epoch), self._window, self._calls)
        if self._writer.is_dirty:  # otherwise a restart would resolve "latest" again, and skip records
            yield from self._writer.write()
        self.is_loading = False

    def _find_reset_offset(self) -> Steps[int]:
        """Return where a group without a start offset begins."""
        if self.key.group_id in self.partition.config.ottla_required_groups:
            return self.partition.offsets().log_start_offset
        # The time is fixed first: a search that has paused continues only if it is repeated for the same time.
        timestamp_ms = OffsetReset(self._rules.current().offset_reset, self._broker.clock.wall_ms).timestamp_ms()
        assert timestamp_ms is not None
        search = partial(self.partition.offset_for_timestamp, timestamp_ms, IsolationLevel.READ_UNCOMMITTED)
        found = yield from when_available(search)
        return found.offset if found.offset >= 0 else self.partition.offsets().high_watermark

    def _verify(self) -> Steps[None]:
        known = self._writer.stored
        (stored,) = yield from self._calls.state([StateCall(StateOperation.SUMMARIZE, self.key, known)])
        if isinstance(stored, ShareState) and not (
            stored.state_epoch == known.state_epoch
            and known.start_offset <= stored.start_offset <= self._window.start_offset
        ):
            raise NotLeaderOrFollower("the share group's offsets were reset")
        self.is_loading = False

    # -- delivery --

    def can_deliver(self, rules: Rules) -> bool:
        """Return whether `acquire` would make progress. Raises the error to report for the partition."""
        if self.error is not None:
            raise self.error.with_traceback(None)
        self.partition.check_leader()
        if self._pending is not None and self._pending.error is not None:
            failure, self._pending = self._pending.error, None
            raise failure.with_traceback(None)
        if self.is_loading or self._writer.is_stalled or not (self._pending is None or self._pending.is_durable):
            return False
        window, unread = self._window, self._unread(rules)
        is_full = unread.start == window.end_offset >= window.start_offset + rules.max_locks
        if is_full and unread:
            self._blockage.begin(window)
        return bool(unread) and not is_full and unread != self._empty_range

    def _unread(self, rules: Rules) -> range:
        offsets = self.partition.offsets()
        return range(
            self._window.next_offset(), offsets.last_stable_offset if rules.isolation else offsets.high_watermark
        )

    def available_bytes(self, at_most: int, rules: Rules) -> int:
        """Return how much of the log follows the first available record. Raises as `can_deliver`."""
        if not self.can_deliver(rules):
            return 0
        offset = max(self._window.next_offset(), self.partition.offsets().log_start_offset)
        read = self.partition.read(offset, 1, rules.isolation, at_least_one_batch=True)
        read.release()
        return at_most if read.is_behind or read.pending else max(read.size_bytes, read.available_bytes)

    def acquire(self, demand: Demand, rules: Rules, *, is_first: bool) -> AcquiredBatches | None:
        """Lock records, after `can_deliver`. Only the response's first batch may exceed the byte limit.

        Returns None if it only skipped offsets or started to load them. Raises the errors of the log.
        """
        try:
            return self._acquire(demand, rules, is_first)
        except Pending as pending:
            self._pending = pending.ticket
            pending.ticket.on_done(partial(self._on_change, self))
            return None
        finally:
            self._store()

    def _acquire(self, demand: Demand, rules: Rules, is_first: bool) -> AcquiredBatches | None:
        window, start = self._window, self._window.next_offset()
        if start < (log_start := self.partition.offsets().log_start_offset):
            window.skip_to(log_start)
            return None
        plan = acquisition.plan(window, demand, rules)
        stop = window.end_offset + plan.new_count if plan.new_count else plan.ranges[-1].stop
        chunk = self._reader.read(start, stop, demand.max_bytes, rules.isolation)
        if not chunk.batches:  # compaction removed the end of the log
            self._empty_range = self._unread(rules)
            return None
        if (first_offset := chunk.batches[0].base_offset) > start:
            window.extend(first_offset)
            window.archive(start, first_offset)
            return None
        if len(chunk.data) > demand.max_bytes and not is_first:
            return AcquiredBatches()
        expires_at = self._broker.clock.monotonic() + rules.lock_ms / 1000
        runs = acquisition.acquire(window, plan, chunk, demand, expires_at)
        self._expire_by(expires_at)
        return AcquiredBatches(self._records_of(runs, chunk, demand), runs) if runs else None

    def _records_of(self, runs: Sequence[StateRun], chunk: ShareChunk, demand: Demand) -> memoryview:
        """Return the batches with the acquired offsets, or an excerpt if a strict limit takes little of a large one."""
        first_offset, last_offset = runs[0].first_offset, runs[-1].last_offset
        whole = chunk.bytes_of(first_offset, last_offset)
        if not demand.is_strict or len(whole) <= MAX_WHOLE_BYTES:
            self._excerpts.forget(self)
            return whole
        excerpt = self._excerpts.extract(self, whole, first_offset, last_offset)
        return min(whole, excerpt, key=len)  # an excerpt is not compressed

    def check(self, member_id: str, batches: Sequence[Acknowledgement], rules: Rules) -> list[tuple[OffsetSpan, int]]:
        """Return what `acknowledge` would apply. Raises as `Window.check`."""
        return self._window.check(member_id, batches, rules)

    def acknowledge(self, member_id: str, batches: Sequence[Acknowledgement], rules: Rules) -> Outcome:
        """Apply acknowledgements and start storing them. Raises as `Window.acknowledge`."""
        self._window.acknowledge(member_id, batches, rules, self._broker.clock.monotonic())
        outcome = self._writer.when_durable()
        self._store()
        return outcome

    def release(self, member_id: str) -> None:
        self._window.release(lambda span: span.owner == member_id, self._rules.current())
        self._store()

    def _expire_by(self, expires_at: float) -> None:
        if expires_at < self._expires_at:
            self._expires_at = expires_at
            self._expiry.set(max(1, round((expires_at - self._broker.clock.monotonic()) * 1000)))

    def _expire_locks(self) -> None:
        now, self._expires_at = self._broker.clock.monotonic(), math.inf
        self._window.release(lambda span: span.expires_at <= now, self._rules.current())
        self._expire_by(min((span.expires_at for span in self._window.in_state(ACQUIRED)), default=math.inf))
        self._store()

    # -- background work --

    def _store(self) -> None:
        if self.error is not None:
            return
        self._blockage.end_if_moved()
        if exhausted := self._window.exhausted:
            self._window.exhausted = []
            self._given_up.note_exhausted(self.key.group_id, self.partition.topic_partition, exhausted)
        if not self._writer.is_writing and self._writer.is_dirty:
            self._spawn(self._writer.write())
        if self._window.has_dead_letters and not self._is_archiving:
            self._is_archiving = True
            self._spawn(self._archive())

    def _archive(self) -> Steps[None]:
        yield from self._dead_letters.archive(self._window, self._writer.when_durable(), self._rules.current())
        self._is_archiving = False

    def _spawn(self, steps: Steps[None]) -> None:
        self._broker.time_slices.run(steps, self._after_work, self._fail)

    def _after_work(self, _: None) -> None:
        self._store()
        self._on_change(self)

    def _fail(self, error: Exception) -> None:
        if not isinstance(error, KafkaError):
            _log.error("internal error in share partition %s", self.key.coordinator_key, exc_info=error)
        self.close(error if isinstance(error, KafkaError) else UnknownServerError())
