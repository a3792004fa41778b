"""The transactions of `Consumer.transform`, which commit the outputs of handlers together with the offsets.

A finished record stays in its window until a transaction has committed it. Each transaction takes the unbroken run of
finished records at the front of each window, and the offset after that run. So whatever is below a committed offset has
its outputs exactly once, and nothing beyond it has any.

After a failure, the producer first finds out how its transaction has ended. If that was an abort, the same outputs go
into the next one, unless their partition has been taken away. Its next owner starts at the committed offset.

An error does not say which output caused it, since all outputs of a transaction fail together. Each failure therefore
halves the next transaction, and each success doubles it, until the record at fault is alone in one. That also shrinks a
transaction that is too large to end within its timeout.

A missing topic needs no such search. Before a transaction begins, each run is cut at its first record with an output
for that topic. The record is refused once it is the first of its window, and those behind it keep their outputs.
"""

import asyncio
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

from ottla.client.consumer.commits import PROCESS_COMMIT_SECONDS, Commits
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.group.membership import wait_for_event
from ottla.client.network.retry import Backoff
from ottla.client.producer.output_serializer import Output
from ottla.client.producer.outputs import OutputWriter
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage, outage_from
from ottla.client.worker.jobs import Job, JobWindow
from ottla.client.worker.ledger import TransactionLedger
from ottla.client.worker.schedule import Schedule
from ottla.client.worker.stage.transaction_failures import Remedy, remedy_for, shows_abort
from ottla.client.worker.throttle import Throttle
from ottla.errors import KafkaError, RebalanceInProgress, UnknownTopicOrPartition
from ottla.model import NO_OFFSET

_log = client_logger(__name__)

PAUSE_SECONDS: Final = 0.01
"""The time between two transactions in which records gather, unless something waits for the next one."""
IDLE_SECONDS: Final = 1.0
"""How often an idle stage looks for positions that only markers or aborted records have moved."""
GIVE_WAY_SECONDS: Final = 1.5
"""The pause after an abort that a newer producer with the same transactional id may have caused.

The coordinator aborts our transaction and tells that producer to retry. If we began the next transaction at once, the
retry would find one open again, and the newer producer might never take over.
"""
ABORT_SECONDS: Final = 2.0
"""How long the end of the call waits for the abort of a transaction that has not committed in time."""
MOST_RECORDS: Final = 1 << 20
BACKOFF: Final = Backoff(initial_ms=100, maximum_ms=2000)


class Part(NamedTuple):
    """A partition's part of a transaction: its finished records, and the offset after them."""

    state: PartitionState
    jobs: Sequence[Job]
    offset: int


class StageOwner(Protocol):
    """The call of `transform`, as its transactions see it."""

    def on_committed(self, jobs: Sequence[Job]) -> None:
        """Note that these records of one partition have left the schedule."""

    def on_refused(self, job: Job, error: Exception) -> None:
        """Treat a finished record as failed, because one of its outputs cannot be written."""


class Stage:
    """Runs one transaction after another. Without `commits`, as in a replay, they have no offsets.

    `patience_seconds` is how long they may keep failing. `fail` gets the error that ends them.
    """

    def __init__(
        self,
        writer: OutputWriter,
        schedule: Schedule,
        ledger: TransactionLedger,
        windows: Mapping[PartitionState, JobWindow],
        subscription: Subscription,
        commits: Commits | None,
        owner: StageOwner,
        *,
        patience_seconds: float,
        throttle: Throttle,
        fail: Callable[[BaseException], None],
    ) -> None:
        self._writer = writer
        self._schedule = schedule
        self._ledger = ledger
        self._windows = windows
        self._subscription = subscription
        self._commits = commits
        self._owner = owner
        self._patience_seconds = patience_seconds
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._parts: Sequence[Part] = ()
        """The parts of the transaction that is under way, until its outcome is known."""
        self._is_writing = False
        """Whether that transaction is sending outputs, so that an error may be one of theirs."""
        self._began_at: float | None = None
        """The loop time at which it began, or None while its topics are looked up."""
        self._limit = MOST_RECORDS
        """The most records in the next transaction."""
        self._outage: Outage | None = None
        self._failures = 0
        self._throttle = throttle
        self._flushes = 0
        """How many calls of `flush` are waiting."""
        self._woken = asyncio.Event()
        self._changed = asyncio.Event()

    # ---- called by the completion

    def start(self) -> None:
        self._task = self._loop.create_task(self._run())
        self._task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        self._changed.set()
        if not task.cancelled():
            self._fail(task.exception() or AssertionError("the transactions have ended"))
        elif task is self._task:  # `stop` clears `_task`, so something else has cancelled it
            self._fail(RuntimeError("the task that commits the transactions of `transform` was cancelled"))

    def wake(self) -> None:
        """Look for finished records."""
        self._woken.set()

    async def flush(self, states: Collection[PartitionState], seconds: float = PROCESS_COMMIT_SECONDS) -> None:
        """Wait until the finished records of these partitions are committed, or log that they are not."""
        self._flushes += 1
        self.wake()
        try:
            async with asyncio.timeout(seconds):
                while self._task is not None and not self._task.done() and self._has_work(states):
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            reason = "" if self._outage is None else f": {self._outage.reason}"
            _log.warning("the commit failed to end within %.0f s, so records may be read again%s", seconds, reason)
        finally:
            self._flushes -= 1

    def _has_work(self, states: Collection[PartitionState]) -> bool:
        is_under_way = any(part.state in states for part in self._parts)
        return is_under_way or any(self._part_of(state, 1) for state in states)

    def stop(self) -> None:
        """End the transactions at once. No window changes after this."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            self._writer.abandon()
            for part in self._parts if self._writer.is_in_doubt else ():
                part.state.is_in_doubt = True

    async def abort(self) -> None:
        """After `stop`, try for `ABORT_SECONDS` to abort an open transaction, which blocks `read_committed` readers."""
        if self._parts and not self._writer.is_in_doubt:
            with suppress(KafkaError, TimeoutError):
                async with asyncio.timeout(ABORT_SECONDS):
                    await self._writer.settle()

    # ---- choosing the records

    def _collect(self) -> list[Part]:
        """Return the next transaction's parts. If it cannot take everything, the oldest records come first."""

        def age(state: PartitionState) -> int:
            window = self._windows.get(state)
            return window.jobs[0].number if window is not None and window.jobs else 0

        parts, room = [], self._limit
        for state in sorted(self._subscription.states.values(), key=age):
            if room and (part := self._part_of(state, room)) is not None:
                parts.append(part)
                room -= len(part.jobs)
        return parts

    def _part_of(self, state: PartitionState, limit: int) -> Part | None:
        """Return up to `limit` finished records of a partition with their offset, or None if nothing is to commit.

        An offset is committed without any records in three cases: the position has moved past transaction markers or
        aborted records, the stored offset would expire, or the group has not stored where it starts.
        """
        window, commits = self._windows.get(state), self._commits
        if not state.has_position or state.is_in_doubt or (commits is not None and not commits.can_commit(state)):
            return None
        jobs, next_offset = ([], None) if window is None else self._ledger.finished_run(window, limit)
        offset = state.position if next_offset is None else min(next_offset, state.position)
        is_offset_due = False
        if commits is not None:
            stored = commits.stored_offset(state)
            has_moved = next_offset is None and stored not in (offset, NO_OFFSET)
            is_renewal = stored == offset and commits.needs_renewal(state.partition)
            is_offset_due = has_moved or is_renewal or commits.lacks_start(state)
        return Part(state, jobs, offset) if jobs or is_offset_due else None

    def _is_owned(self, part: Part) -> bool:
        return self._subscription.states.get(part.state.partition) is part.state

    # ---- transactions

    async def _run(self) -> None:
        """Commit the finished records in one transaction after another, until cancelled."""
        self._writer.reserve()
        await self._settle()  # an earlier call may have left a transaction
        if self._commits is not None:
            await self._commits.wait_for_earlier()
        while True:
            self._woken.clear()
            self._ledger.notify_when_finished()
            self._parts = self._collect()
            self._changed.set()
            if not self._parts:
                self._outage, self._failures = None, 0
                await wait_for_event(self._woken, IDLE_SECONDS)
                continue
            try:
                outputs = await self._leave_out_missing_topics()
                await self._transact(self._parts, outputs)
            except Exception as error:
                await self._recover(error)
            else:
                self._end_committed()
                is_awaited = self._flushes or any(window.is_full for window in self._windows.values())
                await asyncio.sleep(0 if is_awaited else PAUSE_SECONDS)

    async def _leave_out_missing_topics(self) -> list[Output]:
        """Cut each part before its first output for a missing topic, and return the remaining outputs."""
        self._is_writing, self._began_at = True, None
        outputs = _outputs_of(self._parts)
        if missing := await self._writer.find_missing({output.topic for output in outputs}):
            parts = [self._cut(part, missing) for part in self._parts if self._is_owned(part)]
            self._parts = [part for part in parts if part is not None]
            outputs = _outputs_of(self._parts)
        return outputs

    def _cut(self, part: Part, missing: Mapping[str, KafkaError]) -> Part | None:
        """Shorten a part to the records before its first output for a missing topic, or refuse its first record."""
        for count, job in enumerate(part.jobs):
            for record in job.outputs:
                if record.topic in missing:
                    if count:
                        return self._part_of(part.state, count)
                    self._owner.on_refused(job, missing[record.topic])
                    return None
        return part

    async def _transact(self, parts: Sequence[Part], outputs: Sequence[Output]) -> None:
        """Write the outputs and the offsets in one transaction, and commit it."""
        self._is_writing = False
        await self._writer.begin()
        self._began_at = self._loop.time()
        if outputs:
            self._is_writing = True
            await self._writer.write(outputs)
            self._is_writing = False
        if (commits := self._commits) is not None:
            self._check_owned(parts)
            offsets = {one.state.partition: commits.offset_in_transaction(one.state, one.offset) for one in parts}
            try:
                await self._writer.add_offsets(offsets, commits.identity_in_transaction())
            except UnknownTopicOrPartition:
                await commits.look_for_deletions()
                raise
        self._check_owned(parts)
        await self._writer.commit()

    def _check_owned(self, parts: Sequence[Part]) -> None:
        """Raise if a part's partition was taken away or deleted.

        The coordinator checks only the membership, so it would accept a member that lost a partition and joined again.
        """
        for part in parts:
            if not self._is_owned(part):
                raise RebalanceInProgress(f"{part.state.partition} has been taken from this consumer")
            if self._commits is not None and self._commits.is_deleted(part.state):
                raise UnknownTopicOrPartition(f"the topic of {part.state.partition} has been deleted")

    def _end_committed(self) -> None:
        """Remove the committed records from their windows, and double the limit for the next transaction."""
        parts, self._parts = self._parts, ()
        self._outage, self._failures, self._limit = None, 0, min(2 * self._limit, MOST_RECORDS)
        for part in filter(self._is_owned, parts):
            if self._commits is not None:
                self._commits.note_transaction(part.state, part.offset)
            if part.jobs:
                self._schedule.release(part.jobs[0].window, len(part.jobs))
                self._owner.on_committed(part.jobs)
        self._changed.set()

    async def _recover(self, error: Exception) -> None:
        """End the transaction that has failed, and prepare the next one. Raises if none can succeed.

        If an output may be at fault, a smaller transaction follows at once, and a record that has failed alone is
        refused. After any other error, the next transaction waits for a backoff.
        """
        jobs = [job for part in self._parts for job in part.jobs]
        remedy = remedy_for(error, is_from_outputs=self._is_writing)
        if remedy is Remedy.STOP:
            raise error
        if remedy is not Remedy.FIND_RECORD:
            self._note_failure(error)
        if await self._settle():  # it has committed, and only the response was lost
            self._end_committed()
            return
        self._warn_of_timeout(error)
        parts, self._parts = self._parts, ()
        self._limit = max(1, len(jobs) // 2)
        self._changed.set()
        if remedy is not Remedy.FIND_RECORD:
            least_seconds = GIVE_WAY_SECONDS if remedy is Remedy.GIVE_WAY else 0
            await asyncio.sleep(max(least_seconds, BACKOFF.delay_seconds(self._failures, random.random)))
        elif len(jobs) == 1 and any(part.jobs and self._is_owned(part) for part in parts):
            self._owner.on_refused(jobs[0], error)

    async def _settle(self) -> bool:
        """Wait until the producer has no transaction, and return whether the last one has committed after all."""
        while True:
            try:
                return await self._writer.settle()
            except KafkaError as error:
                if self._writer.has_failed or remedy_for(error, is_from_outputs=False) is Remedy.STOP:
                    raise
                self._note_failure(error)
            await asyncio.sleep(BACKOFF.delay_seconds(self._failures, random.random))

    def _note_failure(self, error: Exception) -> None:
        """Show a failure in the status and the log, and raise it once the patience has run out."""
        assert isinstance(error, KafkaError)
        self._failures += 1
        outage = self._outage = outage_from(error)._replace(is_permanent=False).after(self._outage)
        for part in self._parts:
            part.state.commit_outage = outage
        if outage.failed_at - outage.began_at >= self._patience_seconds:
            raise error
        if outage.is_lasting:
            self._throttle.remind(_log, "the consumer cannot commit its transaction, and keeps trying: %s", error)

    def _warn_of_timeout(self, error: Exception) -> None:
        """Log an aborted transaction that has outlasted its timeout, or that the coordinator has aborted.

        Kafka has no error code for that timeout, so the transaction's age decides.
        """
        if self._began_at is None:
            return
        seconds, timeout_ms = self._loop.time() - self._began_at, self._writer.timeout_ms
        if seconds >= timeout_ms / 1000:
            message = (
                "a transaction has timed out after %.1f s and is repeated; "
                "if this recurs, raise transaction_timeout_ms, which is %d: %s"
            )
            self._throttle.warn(_log, message, seconds, timeout_ms, str(error))
        elif shows_abort(error):
            message = (
                "a transaction was aborted after %.1f s and is repeated; another client may have ended it, "
                "or transaction_timeout_ms (%d) has passed on the broker's clock: %s"
            )
            self._throttle.warn(_log, message, seconds, timeout_ms, str(error))


def _outputs_of(parts: Sequence[Part]) -> list[Output]:
    return [output for part in parts for job in part.jobs for output in job.outputs]
