"""Reads a fetch's partitions once, within its byte limits. That is a *pass*. Read the top of `reader.py` first.

The limits are Kafka's. Suppose that a request allows 1 MiB for each partition and 1.5 MiB in all, and that its three
partitions have plenty of records. They are read in order: the first gets up to 1 MiB, the second what remains of the
1.5 MiB, and the third nothing. There is one exception. The first batch that a pass finds is returned even if it exceeds
both limits, or a consumer could never get past a large batch.

A pass must also not harm the other connections, which could happen in three ways:

* **Memory.** A read returns either a copy of the records, or a *file span*, from which they are sent later. For small
  reads a copy is faster, but it stays in memory until the consumer has received it. So each pass has an *allowance* of
  memory. Past a quarter of the allowance the pass asks for file spans, and at the allowance it takes no more records.
* **Many partitions.** A pass is divided into steps of a few reads each, between which other work may run.
* **A slow disk.** Reads run on the event loop, which is fastest while the data is in the page cache. Asking the page
  cache first has a cost, so normally reads are only timed. After a slow one, the next `CHECKED_READS` do ask. If the
  data is *cold*, which means not cached, the pass pauses while a thread loads it.

So records can be unavailable in two ways, whose names are alike:

| Where the records are | How the read says so | What the pass does |
| --- | --- | --- |
| On the local disk, but cold | It raises the exception `Pending` | It pauses, and then repeats the read |
| Still in an object store | It is empty, and has the field `pending` | It goes on; the load's end counts as a change |
"""

from collections.abc import Callable
from typing import Final, final

from ottla.common.clock import Clock
from ottla.errors import InconsistentTopicId, KafkaError, NotLeaderOrFollower, UnknownLeaderEpoch
from ottla.model import NO_LEADER_EPOCH
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.fetch.watches import Watches
from ottla.server.broker.partition import NO_OFFSETS, Partition, PartitionRead, unknown_read
from ottla.server.broker.runtime.response_memory import SPAN_BYTES, ResponseMemory
from ottla.server.broker.runtime.time_slices import SLICE_SECONDS, Steps
from ottla.server.storage_interface import Pending, Ticket

UNLIMITED: Final = 1 << 40
_IDLE_ENTRY_COST: Final = 1
"""The work for an *idle* entry: one that had no records at its last read, and whose partition has not changed since."""
_READ_COST: Final = 64
"""The work for an entry whose partition must be read, in the same unit."""
_STEP_COST: Final = 32 * _READ_COST
"""The work after which a step ends."""
SLOW_READ_SECONDS = 0.001  # not `Final`: the simulation lowers it
CHECKED_READS: Final = 256
"""How many reads check the page cache after one that was slow or had to wait for a thread."""
MAX_LOADS: Final = 2
"""How often a read waits for a thread to load cold data: once for a segment's indexes, and once for its records.

After that it reads on the event loop, so that data which is evicted again at once cannot hold it up forever.
"""

type FindPartition = Callable[[FetchEntry], Partition]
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
        """The load of cold data from the local disk, if the next read waits for one."""
        self.loads = 0
        """How often the next read has waited for a load."""

        self.available_bytes = 0
        """What counts towards the request's `min_bytes`."""
        self.is_due = not may_wait or plan.max_wait_ms <= 0 or plan.min_bytes <= 0
        """Whether the response must be sent without a wait. That is so from the start if the request does not wait."""
        self.has_known = False
        """Whether the request has a partition that exists and that the client may read, and so can wait for records."""

        if plan.has_session:
            # A fetch session remembers all of a consumer's partitions, but a pass reads only the *active* ones, such as
            # those that have changed. More may become active during a wait, so each pass lists the entries again.
            plan.entries = plan.tracker.active_in_order()
            # An entry that is left out is idle. Its last read has succeeded, so its partition exists.
            self.has_known = len(plan.entries) < len(plan.tracker.entries)

    @property
    def must_wait(self) -> bool:
        """Whether the fetch waits after this pass. One without any known partition reports its errors at once."""
        return self.has_known and not self.is_due

    def add(self, entry: FetchEntry, read: PartitionRead) -> None:
        """Count the read of the next entry against the limits, and note whether it makes the response due."""
        self.reads.append(read)
        self.loads = 0
        # A partition is *unknown* if it does not exist, or the client may not read it. Such an error can last. If it
        # ended the wait for the other partitions, the consumer would poll without a pause. `InconsistentTopicId` is
        # different: the topic was deleted and created again, and the consumer should learn of that at once.
        if read.is_unknown and not isinstance(read.error, InconsistentTopicId):
            return
        self.has_known = True
        if read.size_bytes:
            self.has_records = True
            for span in read.spans:
                self.memory_bytes += len(span) if isinstance(span, (bytes, memoryview)) else SPAN_BYTES
            if self.memory_bytes < self.allowance:
                self.left_bytes = max(0, self.left_bytes - read.size_bytes)
            else:
                self.left_bytes = 0  # the allowance is used up, so later partitions get no records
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
        """How many passes are being read in steps.

        `ResponseMemory` counts a response only once it is built. So each of these passes lowers the allowance of a new
        one, or many passes could each take the same free memory.
        """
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
                    yield  # offers a pause
                else:
                    current.loading = None
                    yield loading.on_done  # waits for the thread
        finally:
            self._long_passes -= 1

    def read_step(self, current: FetchPass, *, may_pause: bool) -> bool:
        """Read the next entries of a pass, and return whether any remain.

        With `may_pause`, the step also ends when it has taken a time slice, or at cold data.
        """
        plan = current.plan
        entries = plan.entries
        cost_left = _STEP_COST
        for index in range(len(current.reads), len(entries)):
            if cost_left <= 0 or (may_pause and current.step_seconds >= SLICE_SECONDS):
                return True
            entry = entries[index]
            if entry.idle_read is not None:  # nothing has changed since a read found no records
                current.add(entry, entry.idle_read)
                cost_left -= _IDLE_ENTRY_COST
            elif entry is plan.kept_entry and plan.kept_read is not None and not current.has_records:
                # `DelayedFetch.is_done` has just read this entry, with the request's whole byte limit. That read fits
                # only if no earlier entry of this pass has records. Otherwise the entry is read again below.
                current.add(entry, plan.kept_read)
                plan.kept_read = None
            else:
                try:
                    read = self._read_timed(current, entry, may_pause)
                except Pending as cold:  # the data is not in the page cache, and a thread has begun to load it
                    current.loading = cold.ticket
                    current.loads += 1
                    self._checked_reads = CHECKED_READS
                    return True
                current.add(entry, read)
                # A watch is needed only if the entry may be read again: by the session's next request, or after a wait.
                if plan.has_session or not current.is_due:
                    self._watches.add(entry, plan, read)
                cost_left -= _READ_COST
        return False

    def _read_timed(self, current: FetchPass, entry: FetchEntry, may_pause: bool) -> PartitionRead:
        """Read one partition within what the pass has left, and decide whether later reads ask the page cache."""
        max_bytes = min(entry.max_bytes, current.left_bytes)
        at_least_one_batch = not current.has_records
        prefers_span = 4 * current.memory_bytes >= current.allowance  # a quarter of the allowance is used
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
        """Read one partition. Errors are returned in the result.

        With `defers_cold`, the read asks the page cache first, and raises `Pending` if the data is cold.
        """
        try:
            partition = self._find_partition(entry)
        except KafkaError as error:
            # Without permission, a client gets no other error, or it could find out which topics exist.
            return unknown_read(_denial(entry, plan) or error.with_traceback(None))
        denial = _denial(entry, plan)
        if denial is not None:
            return unknown_read(denial)  # to this client, the partition is as good as missing
        try:
            partition.check_leader()
            partition.check_leader_epoch(entry.current_leader_epoch)
            if plan.is_follower:
                raise _follower_error(entry.current_leader_epoch)
            if entry.pending is not None and entry.pending.error is not None:
                return PartitionRead(NO_OFFSETS, entry.pending.error)  # the load from the object store has failed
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
    """Return the error for a client that has no permission to read this entry, or None if it has."""
    return None if plan.deny is None else plan.deny(entry)


def _follower_error(current_leader_epoch: int) -> KafkaError:
    """Return Kafka's error for a replica that the leader does not know."""
    if current_leader_epoch != NO_LEADER_EPOCH:
        return UnknownLeaderEpoch("this broker has no follower replicas")
    return NotLeaderOrFollower("this broker has no follower replicas")


def ends_wait(read: PartitionRead) -> bool:
    """Whether this read makes the response due regardless of `min_bytes`, because waiting would not help.

    * It has an error.
    * It has a *diverging epoch*. The fetcher has read records that this log does not have, so it must go back.
    * It `is_behind`. For example, it has stopped at the end of an older segment. More records already exist, but only
      the consumer's next fetch can get them.
    """
    return read.error is not None or read.diverging_epoch is not None or read.is_behind


def available_bytes_of(entry: FetchEntry, read: PartitionRead) -> int:
    """Return the bytes that count towards `min_bytes`, including those that exceeded the request's limit."""
    return max(read.size_bytes, min(read.available_bytes, entry.max_bytes))
