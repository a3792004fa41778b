"""The completion of `transform`: a finished record is done only once a transaction has committed it with its outputs.

`output_keeper.py` wraps the handler, and `transactions.py` runs the transactions. This module fits them into the start,
the rebalances and the stop of a worker.

The outputs of records that have finished behind an unfinished one cannot be committed in a rebalance. An eager
rebalance takes every partition away, and usually gives most of them back. So those outputs are kept until the next
assignment, and a record that is read again unchanged gets them without another call of the handler.
"""

import asyncio
from collections.abc import Collection, Sequence

from ottla.client.consumer.subscription import PartitionState
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.jobs import Job, JobWindow, describe
from ottla.client.worker.ledger import TransactionLedger
from ottla.client.worker.letters.outside_failures import mark_as_of_output
from ottla.client.worker.partitions.completion import Completion
from ottla.client.worker.partitions.windows import ConsumerParts, Windows
from ottla.client.worker.stage.output_keeper import OutputKeeper
from ottla.client.worker.stage.transactions import Stage
from ottla.client.worker.worker import CHECK_SECONDS, Worker
from ottla.errors import KafkaError
from ottla.model import TopicPartition

_log = client_logger(__name__)


class TransactionCommits(Completion):
    is_transform = True

    def __init__(
        self, worker: Worker, ledger: TransactionLedger, parts: ConsumerParts, windows: Windows, keeper: OutputKeeper
    ) -> None:
        self._worker = worker
        self._ledger = ledger
        self._parts = parts
        self._windows = windows
        self._keeper = keeper
        self._kept: dict[TopicPartition, dict[int, Job]] = {}
        """The finished records of the partitions that have been taken away, by offset."""
        group = parts.poller.group
        self._stage = Stage(
            keeper.writer,
            worker.schedule,
            ledger,
            windows.by_state,
            parts.subscription,
            None if group is None else group.commits,
            self,
            patience_seconds=keeper.patience_seconds,
            throttle=worker.throttle,
            fail=worker.fail,
        )

    async def start(self) -> None:
        self._stage.start()
        await self._resolve_doubts()

    async def _resolve_doubts(self) -> None:
        """If an earlier call has ended without the outcome of a commit, continue at the committed offsets."""
        poller, subscription, collector, fetcher = self._parts
        group = poller.group
        while group is not None and (states := [one for one in subscription.states.values() if one.is_in_doubt]):
            try:
                committed = await group.wait(group.committed([state.partition for state in states]))
            except KafkaError as error:
                if self._worker.options.until_end or not error.retriable:
                    raise
                self._worker.report_outage(error)
                await asyncio.sleep(CHECK_SECONDS)
                continue
            for state in states:
                collector.forget(state)
                group.start_at(state, committed.get(state.partition))
                state.is_in_doubt = False
            fetcher.kick_soon()

    def note_dropped(self, states: Collection[PartitionState]) -> None:
        """Keep the finished records of these partitions, in case the next assignment returns them."""
        for state in states:
            if (window := self._windows.by_state.get(state)) is not None:
                self._kept.setdefault(state.partition, {}).update(self._ledger.finished_by_offset(window))

    def inherit(self, state: PartitionState, window: JobWindow) -> None:
        """Give a window the outputs that were kept for it. A commit's finished list is ignored: it has no outputs."""
        window.kept = self._kept.pop(state.partition, {})

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        return self._windows.finished_offset(state), ""

    def list_at(self, state: PartitionState, offset: int) -> str:
        return ""

    def wake(self) -> None:
        """Wake the transactions, and drop the kept outputs of partitions that have gone to another member."""
        self._stage.wake()
        if self._kept and (assigned := self._parts.subscription.states):
            self._kept = {partition: jobs for partition, jobs in self._kept.items() if partition in assigned}

    async def flush(self, states: Collection[PartitionState]) -> None:
        await self._stage.flush(states)

    def stop(self) -> None:
        self._stage.stop()

    async def close(self) -> None:
        await self._stage.abort()

    def describe_registry_outage(self) -> str | None:
        outage = self._keeper.outage
        if outage is None or not outage.is_lasting:
            return None
        seconds = asyncio.get_running_loop().time() - outage.began_at
        return f"cannot prepare a serializer for {seconds:.0f} s: {outage.reason}"

    # ---- called by the transactions

    def on_committed(self, jobs: Sequence[Job]) -> None:
        """Count the committed letters and receipts, and start the records that were deferred."""
        if (dead_letters := self._worker.dead_letters) is not None:
            dead_letters.note_committed(jobs)
        if (receipts := self._keeper.receipts) is not None:
            for job in jobs:
                if job.outputs:
                    receipts.note_stored(job.record)
        self._worker.dispatch()
        self._worker.notify()

    def on_refused(self, job: Job, error: Exception) -> None:
        """Make a record unfinished again. A refused letter is retried, and any other refusal goes to `on_error`."""
        worker, was_letter = self._worker, job.log_letter is not None
        self._ledger.reopen(job)
        if worker.is_stopping or not job.window.is_open:
            _log.warning("%s is not committed, because an output is refused: %s", describe(job), error)
        elif was_letter and worker.dead_letters is not None:  # `on_error` would make the same letter again at once
            if (retry := worker.dead_letters.retry_unstored(job, error)) is None:
                worker.fail(error)
            else:
                worker.attempts.retry_later(job, error, retry)
        else:
            job.refusal = mark_as_of_output(error)
            job.attempts -= 1  # this retry only passes the refusal to `on_error`, so it is not a new attempt
            worker.schedule.retry(job)
            worker.dispatch()
