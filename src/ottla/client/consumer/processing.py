"""One call of `Consumer.process`: reads records for the workers, and tells the group how far they are finished.

A partition's position runs ahead of the handlers. While this runs, every commit therefore takes `to_commit`
instead. At the end the positions move back to those offsets, so later polls and commits need not know of it.

A task polls all the time, and takes records only when workers could run out. So the member stays in its group and
follows rebalances however long a handler takes.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla.client.consumer import finished_list
from ottla.client.consumer.backlog import Backlog, BacklogReader
from ottla.client.consumer.dead_letters import DeadLetters
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.failures import FailedRecord
from ottla.client.consumer.fetch_collector import FetchCollector
from ottla.client.consumer.fetcher import Fetcher
from ottla.client.consumer.letter_format import is_no_receipt
from ottla.client.consumer.letter_tally import LetterTally
from ottla.client.consumer.poller import Poller
from ottla.client.consumer.records import ConsumerRecord, new_tuple
from ottla.client.consumer.schedule import ORDERS, Intake, Job, JobWindow, Schedule
from ottla.client.consumer.subscription import NO_FINISHED_LIST, PartitionState, Subscription
from ottla.client.consumer.workers import TaskWorkers, ThreadWorkers, describe
from ottla.client.errors import ClientClosed
from ottla.client.group.offsets import HANDLER_GROUP
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.errors import CorruptMessage, KafkaError
from ottla.model import NO_OFFSET, TopicPartition
from ottla.system.timeouts import timeout_after

if TYPE_CHECKING:
    from ottla.client.consumer.dead_letter_writer import DeadLetterWriter
    from ottla.client.consumer.output_keeper import Receipts
    from ottla.client.producer.producer import Producer

_log = client_logger(__name__)

READ_RECORDS: Final = 500
"""The most records that are taken from the fetch buffer at once."""
READ_BYTES: Final = 1 << 20
"""No further batch is decoded for them beyond this size, or beyond a quarter of a partition's share of the memory."""
CHECK_SECONDS: Final = 1.0
END_LOOKUP_SECONDS: Final = 5.0
FULL_SECONDS: Final = 3.0
"""A record is reported after it has kept its partition at the limit for this long, while workers are idle."""
STUCK_SECONDS: Final = 60.0
"""Any record is reported after it has held back the commit for this long. Reports also repeat at this interval."""
FAILING_ATTEMPTS: Final = 4
"""From this attempt on, a record that keeps failing is a problem. A handler may use a retry or two just to wait."""


class ProcessOptions(NamedTuple):
    """The arguments of `Consumer.process`."""

    handler: Callable[[ConsumerRecord], Any]
    concurrency: int
    order: str
    until_end: bool
    on_error: Callable[[FailedRecord], Any] | DeadLetters | None
    max_pending_records: int
    drain_timeout_ms: float
    uses_threads: bool = False
    admits: Callable[[ConsumerRecord], bool] | None = None
    """For `replay`, which raw records the handler gets."""
    producer: Producer | None = None
    """For `transform`, and the replay of its letters."""
    receipts: Receipts | None = None

    def check(self) -> None:
        if self.order not in ORDERS:
            raise ValueError(f"order is {self.order!r}; expected one of {', '.join(ORDERS)}")
        for name, least in (("concurrency", 1), ("max_pending_records", 1), ("drain_timeout_ms", 0)):
            if getattr(self, name) < least:
                raise ValueError(f"{name} is {getattr(self, name)}; expected at least {least}")


class Processing:
    """Feeds one consumer's records to a handler."""

    is_transform = False

    def __init__(
        self,
        options: ProcessOptions,
        poller: Poller,
        subscription: Subscription,
        collector: FetchCollector,
        fetcher: Fetcher,
        *,
        deserializers: Deserializers | None,
        max_bytes: int,
        open_dead_letters: Callable[[DeadLetters], DeadLetterWriter],
        letters: LetterTally,
        api_timeout_ms: int,
    ) -> None:
        options.check()
        self._options = options
        self._poller = poller
        self._subscription = subscription
        self._collector = collector
        self._fetcher = fetcher
        self._deserializers = deserializers if any(deserializers or ()) else None
        self._loop = asyncio.get_running_loop()
        self._max_bytes = max_bytes
        is_owner = (lambda: True) if poller.group is None else poller.group.lease.is_valid
        self._schedule = Schedule(
            options.order,
            options.concurrency,
            options.max_pending_records,
            max_bytes,
            self._notify,
            is_owner,
            keeps_finished=self.is_transform,
        )
        on_error = options.on_error
        admits: Callable[[ConsumerRecord], bool] = is_no_receipt
        self._replayed_topic: str | None = None
        self._dead_letters: DeadLetterWriter | None = None
        if isinstance(on_error, DeadLetters):
            self._dead_letters = writer = open_dead_letters(on_error)
            if options.until_end:
                writer.bug_seconds, self._replayed_topic = api_timeout_ms / 1000, on_error.topic
            if poller.group is not None:
                writer.is_subscribed_to = poller.group.is_subscribed_to
            admits = writer.admits
            on_error = writer.decide_on_thread if options.uses_threads else writer.decide
        admits = options.admits or admits
        workers = ThreadWorkers if options.uses_threads else TaskWorkers
        context = copy_context()
        if poller.group is not None:
            context.run(HANDLER_GROUP.set, poller.group.commits.metadata())
        self._workers = context.run(
            workers, self._schedule, options.handler, on_error, self._fail, admits, self._renew, letters
        )
        self._windows: dict[PartitionState, JobWindow] = {}
        self.held: set[PartitionState] = set()
        """The partitions that are paused because their windows are full, and not by the application."""
        self.given_up: dict[TopicPartition, int] = {}
        """For each partition that this call no longer works on, the offset below which its records were finished."""
        self._oldest: dict[JobWindow, tuple[Job, float]] = {}
        """Each window's oldest record, and since when it has been that."""
        self._backlog: Backlog | None = None
        self._errors: list[BaseException] = []
        self._outage_reported_at = -math.inf
        self._registry_outage: Outage | None = None
        self._registry_failures = 0
        self._is_registry_resting = False
        self._is_unconfirmed = False
        self._unsaved: list[PartitionState] = []
        """The partitions whose starting positions must be committed before further records are read."""
        self._has_warned_of_position = False
        self._is_notified = False
        self._progress = asyncio.Event()
        self._stopping = asyncio.Event()
        self._ended = asyncio.Event()

    # ---- from start to end

    async def run(self, consumer: BacklogReader) -> BaseException | None:
        """Process records until the end, a stop or an error. Returns the first error, for the caller to raise."""
        poller, group = self._poller, self._poller.group
        if self._options.until_end:
            self._backlog = poller.open_backlog(consumer, is_busy=self._is_busy)
        if group is not None:
            group.replayed_topic = self._replayed_topic
            group.commits.follow(self)
            group.lease.watch(self._workers.dispatch)
        reader = poller.sole_reader = self._loop.create_task(self._read())
        reader.add_done_callback(self._on_reader_done)
        end_lookups = self._loop.create_task(self._follow_ends())
        self._watch()
        try:
            try:
                await self._stopping.wait()
            except asyncio.CancelledError:
                if self._workers.can_interrupt:
                    self._abandon(self._windows.values())
                raise
            finally:
                end_lookups.cancel()
                await self._wind_down(reader)
        except BaseException:
            self._report_errors(self._errors)
            raise
        finally:
            poller.sole_reader = None
            if group is not None:
                group.replayed_topic = None
                group.commits.follow(None)
                group.lease.watch(None)
            self._ended.set()
        self._report_errors(self._errors[1:])
        return self._errors[0] if self._errors else None

    async def _follow_ends(self) -> None:
        """Keep the status current until cancelled. Unread records and pauses hold back the fetches that would do so."""
        fetcher = self._fetcher
        while True:
            await asyncio.sleep(END_LOOKUP_SECONDS)
            if fetcher.is_held_back:
                for state, end in (await fetcher.offsets.look_up_ends()).items():
                    fetcher.note_end(state, end)

    async def _wind_down(self, reader: asyncio.Task[None]) -> None:
        try:
            await self._finish_work(reader)
        finally:
            if self._dead_letters is not None:
                await self._dead_letters.close()

    async def _finish_work(self, reader: asyncio.Task[None]) -> None:
        group = self._poller.group
        self.request_stop()
        try:
            draining = self._drain(set(self._windows.values()), self._options.drain_timeout_ms / 1000)
            await (draining if group is None else group.wait(draining))
        finally:
            self._abandon(self._windows.values())
            self._restore_positions()
            reader.cancel()
            self._workers.close()
        if group is not None:
            await group.commits.commit_finished()
        await self._workers.wait_closed()

    def _restore_positions(self) -> None:
        """Make the first unfinished record of each partition the next one to read."""
        if self._backlog is not None:
            self._backlog.close()
        self._release(list(self.held))
        for state, window in self._windows.items():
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
        self._windows.clear()
        self._fetcher.kick_soon()

    def request_stop(self) -> None:
        """Start no further record."""
        self._schedule.halt()
        self._stopping.set()

    async def stop(self) -> None:
        """Wait until the running handlers have ended and their work is committed. Cancelling this abandons them."""
        self.request_stop()
        try:
            await self._ended.wait()
        except asyncio.CancelledError:
            self._abandon(self._windows.values())
            raise

    def _fail(self, error: BaseException) -> None:
        """Stop because of an error. Any thread may call this."""
        self._schedule.halt()
        self._errors.append(error)
        self._workers.post(self._stopping.set)

    @staticmethod
    def _report_errors(errors: Iterable[BaseException]) -> None:
        for error in errors:
            _log.warning("a further error occurred while processing was stopping: %r", error, exc_info=error)

    # ---- reading

    async def _read(self) -> None:
        """Poll until the end of the backlog, or until cancelled. Without a backlog, outages are only logged."""
        while True:
            try:
                if await self._poller.next(self._take, None, self._backlog) is None:
                    return
                await self._save_starts()
            except KafkaError as error:
                if self._backlog is not None or not _is_outage(error):
                    raise
                self._report_outage(error)
            except RegistryError as error:
                is_outage = self._backlog is None and isinstance(error, RegistryUnavailable)
                if not is_outage and self._dead_letters is None:  # that policy retries whatever is not a bad record
                    raise
                self._rest_registry(error)
            await asyncio.sleep(0)  # workers start, and may make room

    def _rest_registry(self, error: RegistryError) -> None:
        """Delay the next request for a schema. The reader does not sleep, because it must also follow rebalances."""
        now = self._loop.time()
        self._registry_failures = 1 if self._registry_outage is None else self._registry_failures + 1
        began_at = now if self._poller.preparations is None else self._poller.preparations.started_at
        self._registry_outage = Outage(began_at, now, str(error)).after(self._registry_outage)
        self._report_outage(error)
        policy = self._dead_letters
        seconds = CHECK_SECONDS if policy is None else policy.delay_seconds(self._registry_failures)
        self._is_registry_resting = True
        self._loop.call_later(seconds, self._end_registry_rest)

    def _end_registry_rest(self) -> None:
        self._is_registry_resting = False
        self._poller.wake()

    async def _save_starts(self) -> None:
        unsaved, self._unsaved = self._unsaved, []
        if unsaved and (group := self._poller.group) is not None:
            await group.wait(group.commits.save_starts(unsaved))

    def _on_reader_done(self, reader: asyncio.Task[None]) -> None:
        if reader.cancelled():
            if not self._stopping.is_set():
                self._fail(RuntimeError("the task that reads records for `process` was cancelled"))
        elif (error := reader.exception()) is not None and not self._poller.is_closed:
            self._fail(error)
        self.request_stop()

    def _take(self, end: int) -> bool | None:
        """Move buffered records of one partition, below the offset `end`, to the schedule. None if there are none."""
        schedule, collector = self._schedule, self._collector
        if not schedule.wants_records():
            return None
        state = collector.peek_partition()
        if self._find_unsaved(state):
            return True
        if state is None:
            self._registry_outage = None  # the record that needed a schema has been revoked
            return None
        window = self._window_of(state)
        schedule.partitions = len(self._subscription.states)
        if window.is_open and not window.is_full:
            self._follow_position(state, window)
            if self._poller.preparations is None:
                records = self._take_batch(end, min(READ_RECORDS, schedule.room(window)))
                deserializers = self._deserializers
            elif self._is_registry_resting:
                return None
            elif (taken := self._poller.take_prepared(self._poller.preparations)) is not None:
                records, deserializers = [taken[0]], taken[1]
                self._registry_outage = None
            else:
                return None
            leader_epoch = state.epochs.before(records[0].offset + 1)  # batches are joined only within an epoch
            schedule.add(window, records, Intake(deserializers, leader_epoch, self._loop.time()))
            collector.acknowledge()  # the rule for a loop's last result does not apply
            self._workers.dispatch()
        if window.is_full or not window.is_open:
            self.held.add(state)
            state.is_paused = True
            collector.park(state)
            self._fetcher.on_drained()
        return True

    def _renew(self, job: Job) -> None:
        """Before a retry, choose the record's deserializers again. The registry may have got its schema since."""
        preparations, record = self._poller.preparations, job.record
        if preparations is None or not job.window.is_open:
            return
        if (functions := preparations.renew(record.key, record.value, record.headers)) is not None:
            job.intake = job.intake._replace(deserializers=functions)

    def _find_unsaved(self, upcoming: PartitionState | None) -> bool:
        """Look for starting positions to commit, unless the partition with the next record has saved its own."""
        group = self._poller.group
        if group is not None and (upcoming is None or group.commits.unsaved_starts([upcoming])):
            self._unsaved = group.commits.unsaved_starts(self._subscription.states.values())
        return bool(self._unsaved)

    def _follow_position(self, state: PartitionState, window: JobWindow) -> None:
        """Before the first records from a new position, take over what is finished beyond it."""
        if window.discard_count != state.discard_count:
            window.discard_count = state.discard_count
            self._schedule.note_jump(window)
            text = state.finished_list_at(state.position)
            runs = finished_list.decode(self._place(state, state.position), text)
            window.inheritance = finished_list.Inheritance(runs)
            state.finished_list = NO_FINISHED_LIST

    def _place(self, state: PartitionState, offset: int) -> finished_list.CommitPlace:
        group_id = "" if self._poller.group is None else self._poller.group.group_id
        return finished_list.CommitPlace(group_id, state.topic_id, state.partition.partition, offset)

    def _window_of(self, state: PartitionState) -> JobWindow:
        if state not in self._windows:
            self._windows[state] = self._schedule.open(state.partition)
        return self._windows[state]

    def _take_batch(self, end: int, limit: int) -> list[ConsumerRecord]:
        self._collector.widen(limit, min(READ_BYTES, self._max_bytes // (4 * self._schedule.partitions) + 1))
        batch = self._collector.take_batch(end, limit)
        assert batch is not None
        topic, number = batch.partition
        return [
            new_tuple(ConsumerRecord, (topic, number, row.offset, row.timestamp, row.key, row.value, row.headers))
            for row in batch.records
        ]

    def _notify(self) -> None:
        """Have the loop look at the workers' progress. Any thread may call this."""
        if not self._is_notified:
            self._is_notified = True
            self._workers.post(self._on_progress)

    def _on_progress(self) -> None:
        self._is_notified = False
        self._release([state for state in self.held if (one := self._windows[state]).is_open and not one.is_full])
        self._progress.set()
        self._poller.wake()

    def _release(self, states: Collection[PartitionState]) -> None:
        for state in states:
            self.held.remove(state)
            state.is_paused = False
            self._fetcher.kick_soon()

    def _is_busy(self) -> bool:
        """Return whether records are left to do, apart from those of partitions that the application has paused."""
        is_pending = any(window.jobs and window.parked is None for window in self._windows.values())
        return is_pending or bool(self.held) or self._schedule.active > 0

    # ---- reports

    def _watch(self) -> None:
        """Report outages and stuck records, and look for room in full windows, until a stop is requested."""
        if self._stopping.is_set():
            return
        self._loop.call_later(CHECK_SECONDS, self._watch)
        self._watch_membership()
        self._watch_oldest_records()
        for state in self.held:
            self._schedule.recheck(self._windows[state])
            self._notify()

    def _watch_oldest_records(self) -> None:
        """Time each partition's oldest started record, from the first check that has found it to be the oldest."""
        now = self._loop.time()
        earlier, self._oldest = self._oldest, {}
        for window in self._windows.values():
            job = self._schedule.oldest(window)
            if job is None or job.is_finished or not job.attempts or window.parked is not None:
                continue
            earlier_job, since = earlier.get(window, (job, now))
            if earlier_job is not job:
                since = now
            self._oldest[window] = job, since
            self._report_if_stuck(job, now - since)

    def _watch_membership(self) -> None:
        """Polls do not reveal an outage to a member that has no partitions, or that starts no records."""
        if (group := self._poller.group) is None:
            return
        was_unconfirmed = self._is_unconfirmed
        self._is_unconfirmed = bool(self._subscription.states) and not group.lease.is_valid()
        if self._is_unconfirmed and not was_unconfirmed:
            _log.warning(
                "no record starts until group %s confirms that this member still owns its partitions; "
                "it has confirmed no heartbeat within the session timeout or the rebalance timeout",
                group.group_id,
            )
        try:
            if self._backlog is None or self._is_unconfirmed:
                group.raise_outage()
        except KafkaError as error:
            if self._backlog is None:
                self._report_outage(error)
            else:
                self._fail(error)

    def _report_outage(self, error: Exception) -> None:
        if self._loop.time() - self._outage_reported_at >= STUCK_SECONDS:
            self._outage_reported_at = self._loop.time()
            _log.warning("the consumer cannot read records, and keeps trying: %s", error)

    def _report_if_stuck(self, job: Job, seconds: float) -> None:
        window, now = job.window, self._loop.time()
        is_blocking = window.is_full and self._schedule.active < self._schedule.concurrency
        limit_seconds = FULL_SECONDS if is_blocking else STUCK_SECONDS
        if seconds >= limit_seconds and now - window.reported_at >= STUCK_SECONDS:
            window.reported_at = now
            limit = "; the partition is not read on, because max_pending_records or max_buffered_bytes is reached"
            _log.warning(
                "%s is unfinished after %d s in attempt %d, and holds back the commit of %d later records%s",
                describe(job),
                seconds,
                job.attempts,
                len(window.jobs) - 1,
                limit if window.is_full else "",
            )

    def describe_registry_outage(self) -> str | None:
        retrying = None if self._poller.preparations is None else self._poller.preparations.outage
        outage = self._registry_outage if retrying is None else retrying.after(self._registry_outage)
        if outage is None or not outage.is_lasting:
            return None
        return f"cannot get a schema for {self._loop.time() - outage.began_at:.0f} s: {outage.reason}"

    def describe_failing_record(self) -> str | None:
        """Describe a record that keeps failing and holds back its partition's commit, if there is one."""
        for window in self._windows.values():
            job = self._schedule.oldest(window)
            if job is None or job.is_finished or job.attempts < FAILING_ATTEMPTS or window.parked is not None:
                continue
            if job.outage is not None and job.outage.is_lasting:
                seconds = self._loop.time() - job.outage.began_at
                return f"{describe(job)} has failed for {seconds:.0f} s, last with {job.outage.reason}"
        return None

    # ---- called by the group

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        """Return the offset below which all records are finished, and the text that lists those beyond it."""
        window, position = self._windows.get(state), state.position
        unfinished, runs = (None, []) if window is None else self._schedule.progress(window, position)
        offset = _finished_offset(state, unfinished)
        if window is not None and window.discard_count == state.discard_count:
            return offset, finished_list.encode(self._place(state, offset), runs)
        return offset, state.finished_list_at(offset)  # nothing has been read from this position yet

    def finished_offset(self, state: PartitionState) -> int:
        """Return only the offset of `to_commit`."""
        window = self._windows.get(state)
        return _finished_offset(state, None if window is None else self._schedule.lowest_unfinished(window))

    def list_at(self, state: PartitionState, offset: int) -> str:
        """Return the text of `to_commit` for the offset after the first unfinished record."""
        window = self._windows[state]
        runs = self._schedule.progress(window, state.position)[1] if window.discard_count == state.discard_count else []
        place = self._place(state, offset)
        return finished_list.encode(place, runs)

    def first_running(self, state: PartitionState, *, only_own: bool) -> int:
        """Return the offset of the first unfinished record if it is running, and otherwise `NO_OFFSET`.

        With `only_own`, the caller must be its handler.
        """
        window = self._windows.get(state)
        job = None if window is None or window.is_abandoned else self._schedule.first_running(window)
        if job is None or (only_own and job is not self._workers.job_of_caller):
            return NO_OFFSET
        return job.record.offset if job.record.offset < state.position else NO_OFFSET  # not after a truncation

    async def drain(self, partitions: Iterable[TopicPartition], max_seconds: float) -> None:
        """Start no further record of partitions that are being revoked, and wait for their running handlers."""
        states = self._subscription.states
        windows = {self._window_of(states[partition]) for partition in partitions}
        await self._drain(windows, min(max_seconds, self._options.drain_timeout_ms / 1000))

    async def _drain(self, windows: set[JobWindow], seconds: float) -> None:
        """Wait for the running handlers of these windows, and abandon those that do not end in time."""
        self._schedule.close(windows)
        with suppress(TimeoutError):
            async with timeout_after(None if math.isinf(seconds) else seconds):
                while self._schedule.running_in(windows):
                    self._progress.clear()
                    await self._progress.wait()
        if late := self._schedule.running_in(windows):
            _log.warning(
                "abandoned %d handlers that were still running after %g s, such as that of %s; their records are not "
                "committed and will be read again",
                len(late),
                seconds,
                describe(min(late, key=lambda job: job.number)),
            )
        self._abandon(windows)

    def _abandon(self, windows: Iterable[JobWindow]) -> None:
        """Let nothing more of these windows start or finish."""
        self._workers.interrupt(self._schedule.abandon(set(windows)))
        self._progress.set()

    # ---- called by the consumer

    @property
    def is_in_handler(self) -> bool:
        return self._workers.is_caller

    @property
    def is_in_abandoned_handler(self) -> bool:
        """A task that a handler has started counts only while that handler runs."""
        job = self._workers.job_of_caller
        return job is not None and job.window.is_abandoned and job in self._schedule.running

    def position(self, state: PartitionState) -> int:
        """Return the position for the application, which may store it to resume from it.

        In a loop over records, and in a handler of release 0.7.0, the position lies beyond the record in hand.
        """
        position, job = self.finished_offset(state), self._workers.job_of_caller
        is_before_own = job is not None and job.window.partition == state.partition and position <= job.record.offset
        if is_before_own and not self._has_warned_of_position:
            self._has_warned_of_position = True
            _log.warning(
                "in a handler, the position of %s is that of the first unfinished record, so it does not include the "
                "handler's own; for the offset after that record, use record.offset + 1",
                state.partition,
            )
        return position

    @property
    def is_stopping(self) -> bool:
        return self._stopping.is_set()

    def pending(self, state: PartitionState) -> tuple[int, float]:
        """Return the number of a partition's unfinished records, and the seconds since the oldest was read."""
        window = self._windows.get(state)
        if window is None or (job := self._schedule.oldest(window)) is None:
            return 0, 0.0
        return window.unfinished, self._loop.time() - job.intake.read_at

    def drop(self, states: Collection[PartitionState]) -> None:
        """Forget partitions that are about to leave the assignment."""
        self.given_up |= {state.partition: self.finished_offset(state) for state in states}
        windows = [self._windows.pop(state) for state in states if state in self._windows]
        self.held.intersection_update(self._windows)
        self._abandon(windows)
        for window in windows:
            self._schedule.discard(window)

    def check_seek(self, states: Iterable[PartitionState]) -> None:
        """Refuse a seek past or among records that are being processed, whose fate it would leave unclear."""
        for state in states:
            if (window := self._windows.get(state)) is not None and window.jobs:
                raise RuntimeError(
                    f"cannot seek while `process` works on records of {state.partition}; seek before it or in "
                    "on_assigned, and use on_error to retry or skip a record"
                )

    def pause(self, state: PartitionState) -> None:
        """Start no record of a partition that the application has paused. A backlog's pause only ends the reading."""
        self.held.discard(state)
        is_at_end = self._backlog is not None and self._backlog.is_holding(state)
        if not is_at_end and (window := self._windows.get(state)) is not None:
            self._schedule.pause(window)

    def resume(self, state: PartitionState) -> None:
        self.held.discard(state)
        if (window := self._windows.get(state)) is not None:
            self._schedule.resume(window)
            self._workers.dispatch()


def _finished_offset(state: PartitionState, lowest_unfinished: int | None) -> int:
    """Return the offset below which all of a partition's records are finished."""
    if lowest_unfinished is None:
        return state.position
    if lowest_unfinished == state.committed_record:  # by its own handler, which `process` never takes back
        lowest_unfinished += 1
    if not state.has_position:  # an offset reset is under way
        return lowest_unfinished
    return min(lowest_unfinished, state.position)  # a truncation may move the position back under running handlers


def _is_outage(error: KafkaError) -> bool:
    """Return whether waiting may cure an error of a poll. Kafka also counts corruption as retriable."""
    return error.retriable and not isinstance(error, CorruptMessage | ClientClosed)
