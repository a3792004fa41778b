"""Answers a fetch at once if there is enough data, and otherwise lets it wait. The rules are Kafka's.

A fetch makes up to two *passes* over its partitions, which `passes.py` reads:

1. The first pass finds out whether the response is due. That is so if the request does not wait, `min_bytes` are
   available, a partition has an error or a diverging epoch, or a read has stopped at the end of an older segment.
   A partition that is unknown from the start does not end the wait for the others.
2. Otherwise the fetch releases what it has read, so that no records are kept in memory, and waits as a `DelayedFetch`.
   When a partition changes (`watches.py`), the fetch reads only that partition, to see whether the response is due now.
3. When the response is due or `max_wait_ms` has passed, the last pass reads the records for the response.

Nearly all fetches are quick, and should not pay for a generator. But one with many partitions or a slow disk must be
read in steps, so that other connections are served meanwhile. The caller therefore takes one of two paths:

    begin -> read_quickly -- True ---> settle ----------> the reads
      |           |                      |
      |           | False                +-- waits -----> `reply` is called with the reads
      |           v
      +---> fetch_in_steps -----------------------------> the reads
    (long plan)   |
                  +-- waits --> `ready` is called, and runs read_in_steps --> the reads

`fetch` is the upper path in one call, and never pauses. Each path closes the plan, also if its wait is cancelled.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import final

from ottla.broker.fetch.passes import FetchPass, FindPartition, PassReader, available_bytes_of, ends_wait
from ottla.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.broker.fetch.watches import Watches
from ottla.broker.partition import Partition, PartitionRead
from ottla.broker.runtime.purgatory import Purgatory, Waiting
from ottla.broker.runtime.response_memory import ResponseMemory
from ottla.broker.runtime.time_slices import SLICE_SECONDS, Steps, TimeSlices
from ottla.clock import Clock

WAKES_PER_STEP = 128  # not `Final`: the simulation lowers it

Reply = Callable[[list[PartitionRead]], None]
"""Receives one read for each of the plan's `entries`, in order, and owns their spans."""


@final
class DelayedFetch:
    """A plan in the purgatory. It remembers each partition's available bytes, so a wake reads only what changed."""

    __slots__ = ("_on_finish", "_passes", "_sizes", "_total_bytes", "_watches")

    def __init__(self, passes: PassReader, watches: Watches, first: FetchPass, on_finish: Callable[[], None]) -> None:
        """Take over the sizes that the first pass has found, and release its reads."""
        self._passes = passes
        self._watches = watches
        self._on_finish = on_finish
        self._total_bytes = first.available_bytes
        self._sizes: dict[FetchEntry, int] = {}
        if first.available_bytes:
            for entry, read in zip(first.plan.entries, first.reads, strict=True):
                if not read.is_caught_up:
                    self._sizes[entry] = available_bytes_of(entry, read)
                    read.release()

    def is_done(self, key: FetchPlan) -> bool:
        """Read the partitions that changed, and return whether the response is due."""
        plan = key
        changed, plan.changed = plan.changed, {}
        for entry in changed:
            max_bytes = min(entry.max_bytes, plan.max_bytes)
            read = self._passes.read_entry(entry, plan, max_bytes, at_least_one_batch=True)
            self._watches.add(entry, plan, read)
            self._total_bytes += read.size_bytes - self._sizes.get(entry, 0)
            if ends_wait(read) or self._total_bytes >= plan.min_bytes:
                plan.probed, plan.probe = entry, read  # the last pass need not repeat this read
                return True
            self._sizes[entry] = read.size_bytes
            read.release()
        return False

    def finish(self) -> None:
        self._on_finish()


@final
class FetchReader:
    """Serves the fetches of one broker. The top of the module shows the order in which to call its methods."""

    __slots__ = ("_clock", "_max_bytes", "_passes", "_purgatory", "_time_slices", "_wakes_left", "_watches")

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
        self._purgatory = purgatory
        self._clock = clock
        self._time_slices = time_slices
        self._watches = Watches(self.notify)
        self._passes = PassReader(node_id, find_partition, self._watches, clock, memory)
        self._wakes_left = WAKES_PER_STEP
        """The wakes until the time slice is checked. The count spans calls, since one flush advances many logs."""

    def fetch(self, plan: FetchPlan, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """Return the reads if the response is due; otherwise return the wait, after which `reply` receives them."""
        first = self.begin(plan)
        self._passes.read_at_once(first)
        return self.settle(first, reply)

    def begin(self, plan: FetchPlan) -> FetchPass:
        """Start a fetch. Continue with `settle` if `read_quickly` completes it, and otherwise with `fetch_in_steps`."""
        plan.max_bytes = min(plan.max_bytes, self._max_bytes)
        plan.min_bytes = min(plan.min_bytes, plan.max_bytes)
        plan.tracker.begin(plan)
        return self._passes.begin(plan, may_wait=True)

    # -- the quick path -------------------------------------------------------------------------------------------

    def read_quickly(self, first: FetchPass) -> bool:
        """Read for at most a time slice, without waiting for a thread. Returns whether the pass is complete."""
        while self._passes.read_step(first, may_pause=True):
            if first.loading is not None or first.step_seconds >= SLICE_SECONDS:
                return False
        return True

    def settle(self, first: FetchPass, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """Return the reads of a complete first pass, or else the wait after which `reply` receives the reads."""
        plan = first.plan
        if first.must_wait:
            delayed = DelayedFetch(self._passes, self._watches, first, partial(self._reply, plan, reply))
            return self._wait(plan, delayed)
        plan.close()
        return first.reads

    def _reply(self, plan: FetchPlan, reply: Reply) -> None:
        last = self._passes.begin(plan, may_wait=False)
        self._passes.read_at_once(last)
        plan.close()
        reply(last.reads)

    # -- the path in steps ----------------------------------------------------------------------------------------

    def fetch_in_steps(
        self, first: FetchPass, ready: Callable[[], None]
    ) -> Steps[list[PartitionRead] | Waiting[FetchPlan]]:
        """Complete the first pass, and return its reads or a wait. After a wait, `ready` must run `read_in_steps`."""
        plan = first.plan
        yield from self._passes.read_in_steps(first)
        if not first.must_wait:
            plan.close()
            return first.reads
        delayed = DelayedFetch(self._passes, self._watches, first, ready)
        # Records may have arrived between two steps, in a partition that had already been read. Their wake has found
        # nobody in the purgatory, so without this check the fetch would wait although its response is due.
        if delayed.is_done(plan):
            return (yield from self.read_in_steps(plan))
        return self._wait(plan, delayed)

    def read_in_steps(self, plan: FetchPlan) -> Steps[list[PartitionRead]]:
        """Make the last pass of a plan whose wait has ended, and return its reads."""
        last = self._passes.begin(plan, may_wait=False)
        yield from self._passes.read_in_steps(last)
        plan.close()
        return last.reads

    # -- waiting --------------------------------------------------------------------------------------------------

    def _wait(self, plan: FetchPlan, delayed: DelayedFetch) -> Waiting[FetchPlan]:
        deadline = self._clock.monotonic() + plan.max_wait_ms / 1000
        waiting = self._purgatory.wait(delayed, (plan,), deadline)
        waiting.on_cancel = plan.close
        return waiting

    def finish_all(self) -> None:
        """Respond to every waiting fetch with what is available now."""
        self._purgatory.finish_all()

    def is_watched(self, partition: Partition) -> bool:
        """Return whether `notify` could have any effect for this partition."""
        return partition in self._watches.by_partition

    def notify(self, partitions: list[Partition]) -> None:
        """Report that reading these partitions may give a new result, and complete the fetches that are now due."""
        self._wake(self._watches.fire(partitions), 0)

    def _wake(self, plans: list[FetchPlan], start: int) -> None:
        """Wake the plans from `start` on. One record can complete thousands, so this pauses when the slice is over."""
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
