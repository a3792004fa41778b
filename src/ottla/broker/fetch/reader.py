"""Read a fetch's partitions within its byte limits, or wait until enough data is available. The rules are Kafka's.

Partitions are read in order. Each gets at most its own limit and what remains of the request's. The first batch found
is returned even if it exceeds both, so that a consumer always makes progress.

The response is immediate if the request does not wait, `min_bytes` are available, a partition has an error or a
diverging epoch, or a read stopped at the end of an older segment. Available bytes count up to each partition's limit,
even if the request's limit is exhausted. A partition that is unknown from the start does not end the wait for the
others, because its consumer would otherwise poll without pause. No record data is held during a wait.

Small reads are copied, which is faster than sending them from their files. A slow consumer would keep the copies in
memory, so past a quarter of its allowance a response gets spans, and at the allowance it ends.

A pending read (`engine.ReadResult.pending`) counts as empty and is repeated when its data has been loaded.

Reads from the page cache are fastest on the event loop, so they are only timed. After a slow one, the next reads first
check the page cache, and a thread loads what is missing. A fetch that waits for that, or has used up a time slice,
continues in steps.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, final

from ottla.broker.fetch.plan import ChangeTracker, FetchEntry, FetchPlan
from ottla.broker.partition import NO_OFFSETS, Partition, PartitionRead, unknown_read
from ottla.broker.runtime.purgatory import Purgatory, Waiting
from ottla.broker.runtime.response_memory import SPAN_BYTES, ResponseMemory
from ottla.broker.runtime.time_slices import SLICE_SECONDS, Steps, TimeSlices
from ottla.clock import Clock
from ottla.engine import Pending, Ticket
from ottla.errors import InconsistentTopicId, KafkaError, NotLeaderOrFollower, UnknownLeaderEpoch
from ottla.model import NO_LEADER_EPOCH, IsolationLevel

UNLIMITED: Final = 1 << 40
READS_PER_STEP: Final = 32
IDLE_PER_READ: Final = 64
"""How many idle entries count as one read when a step is measured out."""
SLOW_READ_SECONDS = 0.001  # not `Final`: the simulation lowers it
CHECKED_READS: Final = 256
"""How many reads check the page cache after one that was slow or had to wait for a thread."""
MAX_LOADS: Final = 2
"""How often a read waits for a thread to load cold data: once for a segment's indexes, and once for its records.

After that it reads on the event loop, so that data which is evicted again at once cannot hold it up forever.
"""
WAKES_PER_STEP = 128  # not `Final`: the simulation lowers it

FindPartition = Callable[[FetchEntry], Partition]
"""Returns the partition that an entry names, or raises the `KafkaError` to report for it."""
Reply = Callable[[list[PartitionRead]], None]
"""Receives one read for each of the plan's `entries`, in order, and owns their spans."""


@final
class FetchPass:
    """One pass over a plan: the reads so far, the remaining byte limit and whether the response is due."""

    __slots__ = (
        "allowance",
        "available_bytes",
        "has_known",
        "has_records",
        "is_due",
        "left_bytes",
        "loading",
        "loads",
        "memory_bytes",
        "plan",
        "reads",
        "step_seconds",
    )

    def __init__(self, plan: FetchPlan, allowance: int, *, may_wait: bool) -> None:
        self.allowance = allowance
        self.memory_bytes = 0
        self.plan = plan
        self.reads: list[PartitionRead] = []
        self.left_bytes = plan.max_bytes
        self.available_bytes = 0
        self.step_seconds = 0.0
        self.loading: Ticket | None = None
        """What the next read waits for."""
        self.loads = 0
        """How often it has waited."""
        self.has_records = False
        self.has_known = False
        self.is_due = not may_wait or plan.max_wait_ms <= 0 or plan.min_bytes <= 0
        if plan.has_session:
            plan.entries = plan.tracker.active_in_order()
            self.has_known = len(plan.entries) < len(plan.tracker.entries)

    @property
    def must_wait(self) -> bool:
        return self.has_known and not self.is_due

    def add(self, entry: FetchEntry, read: PartitionRead) -> None:
        self.reads.append(read)
        self.loads = 0
        if read.is_unknown and not isinstance(read.error, InconsistentTopicId):
            return
        self.has_known = True
        if read.size_bytes:
            self.has_records = True
            for span in read.spans:
                self.memory_bytes += len(span) if isinstance(span, (bytes, memoryview)) else SPAN_BYTES
            self.left_bytes = max(0, self.left_bytes - read.size_bytes) if self.memory_bytes < self.allowance else 0
        self.available_bytes += _available_bytes(entry, read)
        if _ends_wait(read) or self.available_bytes >= self.plan.min_bytes:
            self.is_due = True


@final
class _Watch:
    """The entries that wait for a partition's next change, and a caught-up read that stays valid until then."""

    __slots__ = ("entries", "idle_isolation", "idle_offset", "idle_read")

    def __init__(self) -> None:
        self.entries: dict[FetchEntry, ChangeTracker] = {}
        self.idle_read: PartitionRead | None = None
        self.idle_offset = 0
        self.idle_isolation: IsolationLevel | None = None

    def find_idle_read(self, offset: int, isolation: IsolationLevel) -> PartitionRead | None:
        return self.idle_read if offset == self.idle_offset and isolation is self.idle_isolation else None


@final
class DelayedFetch:
    """A plan in the purgatory. It remembers each partition's available bytes, so a wake reads only what changed."""

    __slots__ = ("_on_finish", "_reader", "_sizes", "_total_bytes")

    def __init__(self, reader: FetchReader, first: FetchPass, on_finish: Callable[[], None]) -> None:
        self._reader = reader
        self._on_finish = on_finish
        self._total_bytes = first.available_bytes
        self._sizes: dict[FetchEntry, int] = {}
        if first.available_bytes:
            for entry, read in zip(first.plan.entries, first.reads, strict=True):
                if not read.is_caught_up:
                    self._sizes[entry] = _available_bytes(entry, read)
                    read.release()

    def is_done(self, key: FetchPlan) -> bool:
        """Read the partitions that changed, and return whether the response is due."""
        plan = key
        changed, plan.changed = plan.changed, {}
        for entry in changed:
            read = self._reader.read_entry(entry, plan, min(entry.max_bytes, plan.max_bytes), True)
            self._reader.watch(entry, plan, read)
            self._total_bytes += read.size_bytes - self._sizes.get(entry, 0)
            if _ends_wait(read) or self._total_bytes >= plan.min_bytes:
                plan.probed, plan.probe = entry, read
                return True
            self._sizes[entry] = read.size_bytes
            read.release()
        return False

    def finish(self) -> None:
        self._on_finish()


@final
class FetchReader:
    """Reads plans, and delays those that find too little data."""

    __slots__ = (
        "_checked_reads",
        "_clock",
        "_find_partition",
        "_long_passes",
        "_max_bytes",
        "_memory",
        "_node_id",
        "_purgatory",
        "_time_slices",
        "_wakes_left",
        "_watches",
    )

    def __init__(
        self,
        node_id: int,
        find_partition: FindPartition,
        purgatory: Purgatory[FetchPlan],
        clock: Clock,
        time_slices: TimeSlices,
        max_bytes: int,
        memory: ResponseMemory | None = None,
    ) -> None:
        """`max_bytes` limits every response, whatever its plan asks for."""
        self._max_bytes = max_bytes
        self._memory = memory
        self._long_passes = 0  # in progress; their reads are not counted as held yet
        self._node_id = node_id
        self._find_partition = find_partition
        self._purgatory = purgatory
        self._clock = clock
        self._time_slices = time_slices
        self._checked_reads = 0
        self._wakes_left = WAKES_PER_STEP
        # A watch fires once and is renewed by the next read, so an abandoned session adds nothing to later appends.
        self._watches: dict[Partition, _Watch] = {}

    def fetch(self, plan: FetchPlan, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """Return the reads if the response is due; otherwise return the wait, after which `reply` receives them."""
        return self.settle(self._read(self.begin(plan)), reply)

    def begin(self, plan: FetchPlan) -> FetchPass:
        """Start a fetch. Continue with `settle` if `read_quickly` completes it, and otherwise with `fetch_in_steps`."""
        plan.max_bytes = min(plan.max_bytes, self._max_bytes)
        plan.min_bytes = min(plan.min_bytes, plan.max_bytes)
        plan.tracker.begin(plan)
        return self._new_pass(plan, may_wait=True)

    def read_quickly(self, first: FetchPass) -> bool:
        """Read for at most a time slice, without waiting for a thread. Returns whether the pass is complete."""
        while self._read_step(first, may_pause=True):
            if first.loading is not None or first.step_seconds >= SLICE_SECONDS:
                return False
        return True

    def settle(self, first: FetchPass, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """As `fetch`, for a complete pass."""
        plan = first.plan
        if first.must_wait:
            return self._wait(plan, DelayedFetch(self, first, partial(self._reply, plan, reply)))
        plan.close()
        return first.reads

    def fetch_in_steps(
        self, first: FetchPass, ready: Callable[[], None]
    ) -> Steps[list[PartitionRead] | Waiting[FetchPlan]]:
        """As `fetch`, for a long or slow pass. After a wait, `ready` is called and must run `read_in_steps`."""
        plan = first.plan
        yield from self._read_long(first)
        if not first.must_wait:
            plan.close()
            return first.reads
        delayed = DelayedFetch(self, first, ready)
        if delayed.is_done(plan):  # records arrived between two steps
            return (yield from self.read_in_steps(plan))
        return self._wait(plan, delayed)

    def read_in_steps(self, plan: FetchPlan) -> Steps[list[PartitionRead]]:
        """Return the reads of a long plan whose wait has ended."""
        last = self._new_pass(plan, may_wait=False)
        yield from self._read_long(last)
        plan.close()
        return last.reads

    def finish_all(self) -> None:
        """Respond to every waiting fetch with what is available now."""
        self._purgatory.finish_all()

    def _wait(self, plan: FetchPlan, delayed: DelayedFetch) -> Waiting[FetchPlan]:
        waiting = self._purgatory.wait(delayed, (plan,), self._clock.monotonic() + plan.max_wait_ms / 1000)
        waiting.on_cancel = plan.close
        return waiting

    def _reply(self, plan: FetchPlan, reply: Reply) -> None:
        last = self._read(self._new_pass(plan, may_wait=False))
        plan.close()
        reply(last.reads)

    # -- reading --------------------------------------------------------------------------------------------------

    def _new_pass(self, plan: FetchPlan, *, may_wait: bool) -> FetchPass:
        allowance = UNLIMITED if self._memory is None else self._memory.allowance(1 + self._long_passes)
        return FetchPass(plan, allowance, may_wait=may_wait)

    def _read_long(self, current: FetchPass) -> Steps[None]:
        self._long_passes += 1
        try:
            while current.loading is not None or self._read_step(current, may_pause=True):
                loading, current.loading, current.step_seconds = current.loading, None, 0.0
                yield None if loading is None else loading.on_done
        finally:
            self._long_passes -= 1

    def _read(self, current: FetchPass) -> FetchPass:
        while self._read_step(current, may_pause=False):
            pass
        return current

    def _read_step(self, current: FetchPass, *, may_pause: bool) -> bool:
        """Read the next entries of a pass, and return whether any remain."""
        plan = current.plan
        entries = plan.entries
        budget = READS_PER_STEP * IDLE_PER_READ
        for index in range(len(current.reads), len(entries)):
            if budget <= 0 or (may_pause and current.step_seconds >= SLICE_SECONDS):
                return True
            entry = entries[index]
            if entry.idle_read is not None:
                current.add(entry, entry.idle_read)
                budget -= 1
            elif entry is plan.probed and plan.probe is not None and not current.has_records:
                current.add(entry, plan.probe)  # it was read with the same limits
                plan.probe = None
            else:
                try:
                    read = self._read_timed(current, entry, may_pause)
                except Pending as pending:
                    current.loading = pending.ticket
                    current.loads += 1
                    self._checked_reads = CHECKED_READS
                    return True
                current.add(entry, read)
                if plan.has_session or not current.is_due:
                    self.watch(entry, plan, read)
                budget -= IDLE_PER_READ
        return False

    def _read_timed(self, current: FetchPass, entry: FetchEntry, may_pause: bool) -> PartitionRead:
        max_bytes = min(entry.max_bytes, current.left_bytes)
        prefers_span = 4 * current.memory_bytes >= current.allowance
        defers_cold = may_pause and self._checked_reads > 0 and current.loads < MAX_LOADS
        started_at = self._clock.monotonic()
        read = self.read_entry(entry, current.plan, max_bytes, not current.has_records, prefers_span, defers_cold)
        seconds = self._clock.monotonic() - started_at
        current.step_seconds += seconds
        if seconds >= SLOW_READ_SECONDS:
            self._checked_reads = CHECKED_READS
        elif defers_cold and not read.is_caught_up:
            self._checked_reads -= 1
        return read

    def read_entry(
        self,
        entry: FetchEntry,
        plan: FetchPlan,
        max_bytes: int,
        at_least_one_batch: bool,
        prefers_span: bool = False,
        defers_cold: bool = False,
    ) -> PartitionRead:
        """Read one partition. Errors are returned in the result. Raises `Pending` only with `defers_cold`."""
        try:
            partition = self._find_partition(entry)
        except KafkaError as error:  # a denial takes precedence, so that it does not reveal which topics exist
            return unknown_read(_denial(entry, plan) or error.with_traceback(None))
        denial = _denial(entry, plan)
        if denial is not None:
            return unknown_read(denial)
        try:
            partition.check_leader()
            partition.check_leader_epoch(entry.current_leader_epoch)
            if plan.is_follower:
                raise _follower_error(entry.current_leader_epoch)
            if entry.pending is not None and entry.pending.error is not None:
                return PartitionRead(NO_OFFSETS, entry.pending.error)
            if entry.last_fetched_epoch != NO_LEADER_EPOCH:
                diverging = partition.find_divergence(entry.last_fetched_epoch, entry.fetch_offset)
                if diverging is not None:
                    read = PartitionRead(partition.offsets())
                    read.diverging_epoch = diverging
                    return read
            watch = self._watches.get(partition)
            idle = None if watch is None else watch.find_idle_read(entry.fetch_offset, plan.isolation)
            if idle is not None:
                return idle
            return partition.read(
                entry.fetch_offset,
                max_bytes,
                plan.isolation,
                at_least_one_batch=at_least_one_batch,
                prefers_span=prefers_span,
                defers_cold=defers_cold,
            )
        except KafkaError as error:
            read = PartitionRead(NO_OFFSETS, error.with_traceback(None))
            read.leader_id = self._node_id if partition.is_led else partition.leader_id
            read.leader_epoch = partition.leader_epoch
            return read

    # -- changes --------------------------------------------------------------------------------------------------

    def watch(self, entry: FetchEntry, plan: FetchPlan, read: PartitionRead) -> None:
        """Have the entry marked as changed when `read`, which was just made, becomes outdated."""
        partition, tracker = read.source, plan.tracker
        if partition is None or entry.is_forgotten:
            return
        watch = self._watches.get(partition)
        if watch is None:
            watch = self._watches[partition] = _Watch()
        if entry.watchers is None:
            watch.entries[entry] = tracker
            entry.watchers = watch.entries
        if read.is_caught_up:
            watch.idle_read, watch.idle_offset, watch.idle_isolation = read, entry.fetch_offset, plan.isolation
            if tracker.latest is plan:
                entry.idle_read = read
        if read.pending is not entry.pending:
            entry.pending = read.pending
            if read.pending is not None:
                read.pending.on_done(partial(self.notify, [partition]))

    def is_watched(self, partition: Partition) -> bool:
        return partition in self._watches

    def notify(self, partitions: list[Partition]) -> None:
        """Report that reading these partitions may give a new result, and complete the fetches that are now due."""
        plans: list[FetchPlan] = []
        for partition in partitions:
            watch = self._watches.pop(partition, None)
            if watch is not None:
                for entry, tracker in watch.entries.items():
                    entry.watchers = None
                    tracker.mark_changed(entry)
                    plans += tracker.plans
        self._wake(plans, 0)

    def _wake(self, plans: list[FetchPlan], start: int) -> None:
        """One record can complete thousands of fetches. The count spans calls, as one flush advances many logs."""
        for index in range(start, len(plans)):
            if self._wakes_left <= 0:
                if self._time_slices.is_over():
                    self._time_slices.wait(partial(self._resume_wakes, plans, index))
                    return
                self._wakes_left = WAKES_PER_STEP
            self._wakes_left -= 1
            self._purgatory.wake(plans[index])

    def _resume_wakes(self, plans: list[FetchPlan], start: int) -> None:
        self._wakes_left = WAKES_PER_STEP
        self._wake(plans, start)


def _denial(entry: FetchEntry, plan: FetchPlan) -> KafkaError | None:
    return None if plan.deny is None else plan.deny(entry)


def _follower_error(current_leader_epoch: int) -> KafkaError:
    """Return Kafka's error for a replica that the leader does not know."""
    if current_leader_epoch != NO_LEADER_EPOCH:
        return UnknownLeaderEpoch("this broker has no follower replicas")
    return NotLeaderOrFollower("this broker has no follower replicas")


def _ends_wait(read: PartitionRead) -> bool:
    """Whether the response is due regardless of `min_bytes`."""
    return read.error is not None or read.diverging_epoch is not None or read.is_behind


def _available_bytes(entry: FetchEntry, read: PartitionRead) -> int:
    """Return the bytes that count towards `min_bytes`, including those that exceeded the request's limit."""
    return max(read.size_bytes, min(read.available_bytes, entry.max_bytes))
