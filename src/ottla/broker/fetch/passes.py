"""Reads a fetch's partitions once, within its byte limits. That is a *pass*; `reader.py` decides whether to wait.

The limits are Kafka's. Partitions are read in order, and each gets at most its own limit and what remains of the
request's. The first batch found is returned even if it exceeds both, or a consumer could never get past a large batch.

A pass must also not harm the other connections, which could happen in three ways:

* **Memory.** Small reads are copied, which is faster than sending them from their files. But a slow consumer keeps the
  copies in memory. So each pass has an *allowance*. Past a quarter of it the pass asks for file spans instead of
  copies, and at the allowance it takes no more records.
* **Many partitions.** A pass is divided into steps of a few reads each, between which other work may run.
* **A slow disk.** Reads run on the event loop, which is fastest while the data is in the page cache. Asking the page
  cache first has a cost, so normally reads are only timed. After a slow one, the next `CHECKED_READS` do ask. If the
  data is *cold*, which means not cached, the pass pauses while a thread loads it.

A read of data that is still being loaded from an object store (`engine.ReadResult.pending`) does not pause the pass. It
counts as empty, and the partition counts as changed when the data has arrived.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from ottla.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.broker.fetch.watches import Watches
from ottla.broker.partition import NO_OFFSETS, Partition, PartitionRead, unknown_read
from ottla.broker.runtime.response_memory import SPAN_BYTES, ResponseMemory
from ottla.broker.runtime.time_slices import SLICE_SECONDS, Steps
from ottla.clock import Clock
from ottla.engine import Pending, Ticket
from ottla.errors import InconsistentTopicId, KafkaError, NotLeaderOrFollower, UnknownLeaderEpoch
from ottla.model import NO_LEADER_EPOCH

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

FindPartition = Callable[[FetchEntry], Partition]
"""Returns the partition that an entry names, or raises the `KafkaError` to report for it."""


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
        self.plan = plan
        self.reads: list[PartitionRead] = []
        """One read for each of the plan's entries so far."""
        self.left_bytes = plan.max_bytes
        self.has_records = False
        self.allowance = allowance
        self.memory_bytes = 0
        """How much of the allowance the reads have used."""

        self.step_seconds = 0.0
        """The time spent on reads since other work could last run."""
        self.loading: Ticket | None = None
        """The load of cold data that the next read waits for."""
        self.loads = 0
        """How often the next read has waited for a load."""

        self.available_bytes = 0
        """What counts towards the request's `min_bytes`."""
        self.is_due = not may_wait or plan.max_wait_ms <= 0 or plan.min_bytes <= 0
        """Whether the response must be sent without a wait."""
        self.has_known = False
        """Whether the request has a partition that exists, and so has something to wait for."""
        if plan.has_session:
            plan.entries = plan.tracker.active_in_order()
            self.has_known = len(plan.entries) < len(plan.tracker.entries)  # the others are idle, so they exist

    @property
    def must_wait(self) -> bool:
        return self.has_known and not self.is_due

    def add(self, entry: FetchEntry, read: PartitionRead) -> None:
        """Count the read of the next entry against the limits, and note whether it makes the response due."""
        self.reads.append(read)
        self.loads = 0
        if read.is_unknown and not isinstance(read.error, InconsistentTopicId):
            return  # if this error ended the wait for the other partitions, the consumer would poll without a pause
        self.has_known = True
        if read.size_bytes:
            self.has_records = True
            for span in read.spans:
                self.memory_bytes += len(span) if isinstance(span, (bytes, memoryview)) else SPAN_BYTES
            if self.memory_bytes < self.allowance:
                self.left_bytes = max(0, self.left_bytes - read.size_bytes)
            else:
                self.left_bytes = 0
        self.available_bytes += available_bytes_of(entry, read)
        if ends_wait(read) or self.available_bytes >= self.plan.min_bytes:
            self.is_due = True


@final
class PassReader:
    """Makes the passes of one broker."""

    __slots__ = ("_checked_reads", "_clock", "_find_partition", "_long_passes", "_memory", "_node_id", "_watches")

    def __init__(
        self, node_id: int, find_partition: FindPartition, watches: Watches, clock: Clock, memory: ResponseMemory | None
    ) -> None:
        self._node_id = node_id
        self._find_partition = find_partition
        self._watches = watches
        self._clock = clock
        self._memory = memory
        self._long_passes = 0
        """The passes that are being read in steps. The budget does not count their reads yet, so they share it."""
        self._checked_reads = 0
        """How many more reads ask the page cache first."""

    def begin(self, plan: FetchPlan, *, may_wait: bool) -> FetchPass:
        """Return a pass that has read nothing yet. Without `may_wait`, its response is due whatever it finds."""
        allowance = UNLIMITED if self._memory is None else self._memory.allowance(1 + self._long_passes)
        return FetchPass(plan, allowance, may_wait=may_wait)

    def read_at_once(self, current: FetchPass) -> None:
        """Complete a pass without letting other work run, however long that takes."""
        while self.read_step(current, may_pause=False):
            pass

    def read_in_steps(self, current: FetchPass) -> Steps[None]:
        """Complete a pass, and let other work run between its steps and while a thread loads cold data."""
        self._long_passes += 1
        try:
            while current.loading is not None or self.read_step(current, may_pause=True):
                current.step_seconds = 0.0
                loading = current.loading
                if loading is None:
                    yield
                else:
                    current.loading = None
                    yield loading.on_done
        finally:
            self._long_passes -= 1

    def read_step(self, current: FetchPass, *, may_pause: bool) -> bool:
        """Read the next entries of a pass, and return whether any remain.

        With `may_pause`, the step also ends when it has taken a time slice, or at cold data.
        """
        plan = current.plan
        entries = plan.entries
        budget = READS_PER_STEP * IDLE_PER_READ
        for index in range(len(current.reads), len(entries)):
            if budget <= 0 or (may_pause and current.step_seconds >= SLICE_SECONDS):
                return True
            entry = entries[index]
            if entry.idle_read is not None:  # nothing has changed since a read found no records
                current.add(entry, entry.idle_read)
                budget -= 1
            elif entry is plan.probed and plan.probe is not None and not current.has_records:
                # The read that has ended the wait had the limits that apply to the first partition with records.
                current.add(entry, plan.probe)
                plan.probe = None
            else:
                try:
                    read = self._read_timed(current, entry, may_pause)
                except Pending as pending:  # the data is cold, and a thread has begun to load it
                    current.loading = pending.ticket
                    current.loads += 1
                    self._checked_reads = CHECKED_READS
                    return True
                current.add(entry, read)
                if plan.has_session or not current.is_due:  # otherwise nobody will read this entry again
                    self._watches.add(entry, plan, read)
                budget -= IDLE_PER_READ
        return False

    def _read_timed(self, current: FetchPass, entry: FetchEntry, may_pause: bool) -> PartitionRead:
        """Read one partition within what the pass has left, and decide whether later reads ask the page cache."""
        max_bytes = min(entry.max_bytes, current.left_bytes)
        at_least_one_batch = not current.has_records
        prefers_span = 4 * current.memory_bytes >= current.allowance
        defers_cold = may_pause and self._checked_reads > 0 and current.loads < MAX_LOADS
        started_at = self._clock.monotonic()
        read = self.read_entry(entry, current.plan, max_bytes, at_least_one_batch, prefers_span, defers_cold)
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
            idle = self._watches.find_idle_read(partition, entry.fetch_offset, plan.isolation)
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


def _denial(entry: FetchEntry, plan: FetchPlan) -> KafkaError | None:
    return None if plan.deny is None else plan.deny(entry)


def _follower_error(current_leader_epoch: int) -> KafkaError:
    """Return Kafka's error for a replica that the leader does not know."""
    if current_leader_epoch != NO_LEADER_EPOCH:
        return UnknownLeaderEpoch("this broker has no follower replicas")
    return NotLeaderOrFollower("this broker has no follower replicas")


def ends_wait(read: PartitionRead) -> bool:
    """Whether the response is due regardless of `min_bytes`."""
    return read.error is not None or read.diverging_epoch is not None or read.is_behind


def available_bytes_of(entry: FetchEntry, read: PartitionRead) -> int:
    """Return the bytes that count towards `min_bytes`, including those that exceeded the request's limit."""
    return max(read.size_bytes, min(read.available_bytes, entry.max_bytes))
