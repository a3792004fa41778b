"""A consumer's partitions as the source of a worker. It mostly passes calls on to four parts.

* `PartitionReader` moves fetched records to the schedule.
* `Windows` knows how far each partition is finished.
* `Completion` makes finished records permanent, by commits or by transactions.
* `Watch` logs what is stuck.

The worker drives the source from start to stop. The consumer's group asks it what to commit, and has it wait for the
handlers of revoked partitions. The consumer asks it how far the handlers have got.
"""

import asyncio
import math
from collections.abc import Collection, Iterable
from typing import Final

from ottla.client.consumer.backlog import Backlog, BacklogReader
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.subscription import PartitionState
from ottla.client.worker.jobs import JobWindow
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.partitions.completion import Completion
from ottla.client.worker.partitions.reader import PartitionReader
from ottla.client.worker.partitions.watch import Watch
from ottla.client.worker.partitions.windows import ConsumerParts, Windows
from ottla.client.worker.worker import Worker
from ottla.model import TopicPartition

END_LOOKUP_SECONDS: Final = 5.0


class PartitionSource:
    """A `Source` for the worker, a `HandlerProgress` for the group, and a `ProgressTracker` for the consumer."""

    def __init__(
        self,
        worker: Worker,
        consumer: BacklogReader,
        parts: ConsumerParts,
        windows: Windows,
        completion: Completion,
        deserializers: Deserializers | None,
    ) -> None:
        self.worker = worker
        self.windows = windows
        self.given_up = windows.given_up
        self.is_transform = completion.is_transform
        self._consumer = consumer
        self._poller, self._subscription, self._collector, self._fetcher = parts
        self._completion = completion
        self._reader = PartitionReader(worker, parts, windows, completion, deserializers)
        self._watch = Watch(worker, parts, windows)
        self._backlog: Backlog | None = None
        self._end_lookups: asyncio.Task[None] | None = None

    # ---- called by the worker

    def start(self) -> asyncio.Task[None]:
        """Start and return the task that reads records. Until `close`, no other task may poll.

        With `until_end`, a `Backlog` tells when the waiting records have all been read. If the group subscribes to its
        own dead-letter topic, `replayed_topic` keeps it from starting there at "latest" and skipping every letter.

        From now on, the group commits the finished offsets instead of the positions. Records start only during the
        member's *lease*, the time for which it is sure to own its partitions. So each renewal wakes the runner.
        """
        poller, group, options = self._poller, self._poller.group, self.worker.options
        if options.until_end:
            self._backlog = poller.open_backlog(self._consumer, is_busy=self.windows.is_busy)
        if group is not None:
            if options.until_end and isinstance(options.on_error, DeadLetters):
                group.replayed_topic = options.on_error.topic
            group.commits.follow(self)
            group.lease.watch(self.worker.dispatch)
        reader = poller.sole_reader = asyncio.create_task(self._read())
        self._end_lookups = asyncio.create_task(self._follow_ends())
        return reader

    async def _read(self) -> None:
        try:
            await self._reader.read(self._backlog)
        except Exception:
            if not self._poller.is_closed:  # closing fails the poll, and is no error
                raise

    async def _follow_ends(self) -> None:
        """Look up the partitions' ends while no fetch reports them, so that the lag stays current."""
        fetcher = self._fetcher
        while True:
            await asyncio.sleep(END_LOOKUP_SECONDS)
            if fetcher.is_held_back:
                for state, end in (await fetcher.offsets.look_up_ends()).items():
                    fetcher.note_end(state, end)

    def on_progress(self) -> None:
        self.windows.release_those_with_room()
        self._poller.wake()
        self._completion.wake()

    def check(self) -> None:
        self._watch.check_membership()
        self._watch.check_oldest_records()
        self.windows.look_for_room()

    async def drain(self) -> None:
        """Wait for all running handlers. The wait counts as a poll, so that the member stays in its group."""
        if self._end_lookups is not None:
            self._end_lookups.cancel()
        group = self._poller.group
        draining = self._drain(set(self.windows.by_state.values()), math.inf)
        await (draining if group is None else group.wait(draining))

    async def _drain(self, windows: set[JobWindow], max_seconds: float) -> None:
        """Wait for the handlers of these windows, and then for the transaction of their finished records, if any."""
        await self.worker.drain(windows, max_seconds)
        states, by_state = self._subscription.states.values(), self.windows.by_state
        # A stop also commits the positions of partitions that have no window.
        await self._completion.flush({one for one in states if self.worker.is_stopping or by_state.get(one) in windows})

    def abandon(self) -> None:
        self.worker.abandon(self.windows.by_state.values())

    def give_back(self) -> None:
        """Make the first unfinished record of each partition the next one to read, and drop the windows.

        The consumer may commit again after the worker has ended. So each partition's state keeps `finished_list`, the
        finished records beyond its new position, and `processed_to`, the position at which this call has ended.
        """
        self._completion.stop()
        if self._backlog is not None:
            self._backlog.close()
        self.windows.release(list(self.windows.held))
        for state, window in self.windows.by_state.items():
            offset, metadata = self.to_commit(state)
            if window.jobs:
                self._collector.forget(state)
                if state.has_position:
                    state.rewind(offset)
                else:
                    state.seek(offset)
            state.finished_list = offset, metadata
        for state in self._subscription.states.values():
            state.processed_to = self.given_up[state.partition] = state.position
        self.windows.by_state.clear()
        self._fetcher.kick_soon()

    async def complete(self) -> None:
        if (group := self._poller.group) is not None:
            await group.commits.commit_finished()
        await self._completion.close()

    async def close(self) -> None:
        self._poller.sole_reader = None
        if (group := self._poller.group) is not None:
            group.replayed_topic = None
            group.commits.follow(None)
            group.lease.watch(None)

    # ---- called by the group, as `HandlerProgress` documents

    @property
    def is_in_handler(self) -> bool:
        return self.worker.is_in_handler

    @property
    def is_in_abandoned_handler(self) -> bool:
        """Whether the caller is an abandoned handler that still runs, or a task that such a handler has started."""
        work, running = self.worker.work_of_caller, self.worker.schedule.running
        return work is not None and any(job.is_abandoned and job in running for job in work.jobs)

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        return self._completion.to_commit(state)

    def list_at(self, state: PartitionState, offset: int) -> str:
        return self._completion.list_at(state, offset)

    def finished_offset(self, state: PartitionState) -> int:
        return self.windows.finished_offset(state)

    def first_running(self, state: PartitionState, *, only_own: bool) -> int:
        return self.windows.first_running(state, only_own=only_own)

    async def drain_revoked(self, partitions: Iterable[TopicPartition], max_seconds: float) -> None:
        states = self._subscription.states
        await self._drain({self.windows.of(states[partition]) for partition in partitions}, max_seconds)

    # ---- called by the consumer, as `ProgressTracker` documents

    @property
    def held(self) -> Collection[PartitionState]:
        return self.windows.held

    def position(self, state: PartitionState) -> int:
        return self.windows.position(state)

    def pending(self, state: PartitionState) -> tuple[int, float]:
        return self.windows.pending(state)

    def check_seek(self, states: Iterable[PartitionState]) -> None:
        self.windows.check_seek(states)

    def drop(self, states: Collection[PartitionState]) -> None:
        self._completion.note_dropped(states)
        self.windows.drop(states)

    def pause(self, state: PartitionState) -> None:
        self.windows.pause(state, is_at_end=self._backlog is not None and self._backlog.is_holding(state))

    def resume(self, state: PartitionState) -> None:
        self.windows.resume(state)

    def problems(self) -> dict[str, str | None]:
        return {
            "registry": self._completion.describe_registry_outage() or self._reader.registry.describe_outage(),
            "handler": self.worker.describe_failing(self.windows.by_state.values()),
        }
