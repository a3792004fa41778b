"""Answers a fetch at once if there is enough data, and otherwise lets it wait. The rules are Kafka's.

The handler describes a Fetch request as a *plan* (`FetchPlan`). The plan has the request's limits, and one *entry*
(`FetchEntry`) for each partition, with the offset to read from. A *pass* reads the plan's entries once, in order, and
gives one *read* (`PartitionRead`) for each entry: some records, no records, or an error.

## One ordinary fetch

A consumer has read all of partitions 0 and 1. It asks for at least 1 byte (`min_bytes`), and will wait up to 500 ms.

1. The *first pass* reads both partitions, and finds no records. It leaves a *watch* on each partition, which is a note
   that the entry must be read again when the partition changes.
2. There is nothing to send, so the fetch waits as a `DelayedFetch` in the *purgatory*. That is Kafka's name for the
   place where requests wait for an event or a deadline.
3. A producer's record in partition 1 becomes readable, and the broker calls `notify`. The watch marks the entry of
   partition 1 as changed, and the purgatory *wakes* the fetch: it calls `DelayedFetch.is_done`.
4. `is_done` reads only the changed entry. It finds enough bytes, so the response is *due*: it must be sent now.
5. The *last pass* collects the reads for the response. The plan is then *closed*, which means that it hears of no
   further change.

If no record arrives, step 5 happens after the 500 ms. If the response is due in step 1, the first pass's reads are the
response. A fetch that finds too few bytes releases them before it waits, so that it keeps no records in memory.

A response can be due with less than `min_bytes`. `ends_wait` and `FetchPass`, both in `passes.py`, have those cases.
`watches.py` explains the watches, and `plan.py` how the requests of a fetch session share their entries.

## The order of the calls

Nearly all fetches are quick, and should not pay for a generator. The handler serves them like this:

1. `begin` returns the first pass, and `read_quickly` reads it.
2. `settle` returns the reads if the response is due. Otherwise the fetch waits, and `reply` gets the reads later.

A fetch with many partitions (`FetchPlan.is_long`), or one that `read_quickly` could not complete, must not keep the
event loop from other connections. So the handler goes on in steps, with the same first pass:

1. `fetch_in_steps` completes the first pass, and returns the reads if the response is due.
2. Otherwise the fetch waits, and `ready` is called later. `ready` must run `read_in_steps`, which makes the last pass.

These methods close the plan themselves, also if its wait is cancelled.
"""

from collections.abc import Callable
from functools import partial
from typing import final

from ottla.common.clock import Clock
from ottla.server.broker.fetch.passes import FetchPass, FindPartition, PassReader, available_bytes_of, ends_wait
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.fetch.watches import Watches
from ottla.server.broker.partition import Partition, PartitionRead
from ottla.server.broker.runtime.purgatory import Purgatory, Waiting
from ottla.server.broker.runtime.response_memory import ResponseMemory
from ottla.server.broker.runtime.time_slices import SLICE_SECONDS, Steps, TimeSlices

WAKES_PER_STEP = 128  # not `Final`: the simulation lowers it
"""How many waiting fetches are woken between two checks of whether the time slice is used up."""

type Reply = Callable[[list[PartitionRead]], None]
"""Receives one read for each of the plan's `entries`, in order. It must send or release each of those reads."""


@final
class DelayedFetch:
    """A fetch that waits. It remembers how many bytes each partition has, so a wake reads only the changed ones."""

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
        """Read the partitions that have changed, and return whether the response is due.

        The purgatory passes the key under which the fetch waits. That key is the fetch's own plan (see `_wait`).
        """
        plan = key
        changed, plan.changed = plan.changed, {}
        for entry in changed:
            max_bytes = min(entry.max_bytes, plan.max_bytes)
            read = self._passes.read_entry(entry, plan, max_bytes, at_least_one_batch=True)
            self._watches.add(entry, plan, read)  # the change has ended the previous watch
            self._total_bytes += read.size_bytes - self._sizes.get(entry, 0)
            if ends_wait(read) or self._total_bytes >= plan.min_bytes:
                # Keep this read, so that the last pass need not repeat it.
                plan.kept_entry = entry
                plan.kept_read = read
                return True
            self._sizes[entry] = read.size_bytes
            read.release()
        return False

    def finish(self) -> None:
        """Called by the purgatory when the wait ends, because the response is due or the time is up."""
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
        """How many more fetches may be woken before the time slice is checked.

        The count goes on across calls of `notify`, because one flush can cause many calls that each wake only a few.
        """

    def fetch(self, plan: FetchPlan, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """Make the whole first pass without a pause, however long that takes, and then do as `settle` does."""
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
        """Return the first pass's reads if the response is due. Otherwise return a wait, which ends in `reply`."""
        plan = first.plan
        if first.must_wait:
            delayed = DelayedFetch(self._passes, self._watches, first, partial(self._reply, plan, reply))
            return self._wait(plan, delayed)
        plan.close()
        return first.reads

    def _reply(self, plan: FetchPlan, reply: Reply) -> None:
        """Make the last pass of a plan whose wait has ended, and give its reads to `reply`."""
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
        # Records may have arrived between two steps, in a partition that had already been read. The fetch was not in
        # the purgatory yet, so nothing has woken it. Without this check, it would wait although its response is due.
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
        keys = (plan,)  # the watches know which plans a change concerns, so a fetch is woken by its plan
        waiting = self._purgatory.wait(delayed, keys, deadline)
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
        plans = self._watches.fire(partitions)
        self._wake(plans, 0)

    def _wake(self, plans: list[FetchPlan], start: int) -> None:
        """Wake the plans from the index `start` on. A plan that is not waiting in the purgatory is unaffected.

        One record can complete thousands of fetches. So when the time slice is used up, the rest wait for the next one.
        """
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
