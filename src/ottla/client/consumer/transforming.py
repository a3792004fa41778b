"""One call of `Consumer.transform`: a call of `process` in which a record is done only once its transaction commits.

`output_keeper.py` wraps the handler, and `stage.py` runs the transactions. This module fits them into the reading, the
rebalances and the stop of `processing.py`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from typing import Any

from ottla.client.consumer.output_keeper import OutputKeeper, mark_as_of_output
from ottla.client.consumer.poller import Poller
from ottla.client.consumer.processing import CHECK_SECONDS, Processing, ProcessOptions
from ottla.client.consumer.schedule import Job, JobWindow
from ottla.client.consumer.stage import Stage
from ottla.client.consumer.subscription import NO_FINISHED_LIST, PartitionState
from ottla.client.consumer.workers import describe
from ottla.client.producer.outputs import OutputWriter
from ottla.client.runtime.logs import client_logger
from ottla.errors import KafkaError

_log = client_logger(__name__)


class Transforming(Processing):
    """Takes the arguments of `Processing`. The options have a producer."""

    is_transform = True

    def __init__(
        self, options: ProcessOptions, poller: Poller, *arguments: Any, api_timeout_ms: int, **parts: Any
    ) -> None:
        assert options.producer is not None
        writer = OutputWriter(options.producer)
        patience_seconds = api_timeout_ms / 1000 if options.until_end else math.inf
        self._keeper = keeper = OutputKeeper(options.handler, writer, patience_seconds, options.receipts)
        options = options._replace(handler=keeper.handle_on_thread if options.uses_threads else keeper.handle)
        super().__init__(options, poller, *arguments, api_timeout_ms=api_timeout_ms, **parts)
        if self._dead_letters is not None:
            self._dead_letters.keeper = keeper
        commits = None if poller.group is None else poller.group.commits
        self._stage = Stage(
            writer,
            self._schedule,
            self._windows,
            self._subscription,
            commits,
            self,
            patience_seconds=patience_seconds,
            fail=self._fail,
        )

    # ---- reading

    async def _read(self) -> None:
        self._stage.start()
        await self._resolve_doubts()
        await super()._read()
        # The stage commits starts too, but the end of the call gives up on a slow transaction with only a warning.
        # The next run would then begin at a later end, and skip records.
        while self._find_unsaved(None):
            await self._save_starts()
            await super()._read()  # a rebalance may have refused the commit

    async def _resolve_doubts(self) -> None:
        """If an earlier call has ended without the outcome of a commit, continue at the committed offsets."""
        group = self._poller.group
        while group is not None and (states := [one for one in self._subscription.states.values() if one.is_in_doubt]):
            try:
                committed = await group.wait(group.committed([state.partition for state in states]))
            except KafkaError as error:
                if self._backlog is not None or not error.retriable:
                    raise
                self._report_outage(error)
                await asyncio.sleep(CHECK_SECONDS)
                continue
            for state in states:
                self._collector.forget(state)
                group.start_at(state, committed.get(state.partition))
                state.is_in_doubt = False
            self._fetcher.kick_soon()

    def _find_unsaved(self, upcoming: PartitionState | None) -> bool:
        """The commit of a start must not cross a transaction, so a partition that has records is left to those."""
        super()._find_unsaved(upcoming)
        self._unsaved = [state for state in self._unsaved if not self.pending(state)[0]]
        return bool(self._unsaved)

    def _follow_position(self, state: PartitionState, window: JobWindow) -> None:
        """The records that a call of `process` has listed as finished have no outputs yet."""
        state.finished_list = NO_FINISHED_LIST
        super()._follow_position(state, window)

    def _on_progress(self) -> None:
        super()._on_progress()
        self._stage.wake()

    # ---- rebalances and the stop

    async def _drain(self, windows: set[JobWindow], seconds: float) -> None:
        await super()._drain(windows, seconds)
        states = self._subscription.states.values()
        await self._stage.flush({one for one in states if self.is_stopping or self._windows.get(one) in windows})

    def _restore_positions(self) -> None:
        self._stage.stop()
        super()._restore_positions()

    async def _finish_work(self, reader: asyncio.Task[None]) -> None:
        await super()._finish_work(reader)
        await self._stage.abort()

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        return self.finished_offset(state), ""

    # ---- reports

    def pending(self, state: PartitionState) -> tuple[int, float]:
        """A finished record is pending until it is committed."""
        window = self._windows.get(state)
        return (0, 0.0) if window is None else (len(window.jobs), super().pending(state)[1])

    def describe_registry_outage(self) -> str | None:
        outage = self._keeper.outage
        if outage is None or not outage.is_lasting:
            return super().describe_registry_outage()
        return f"cannot prepare a serializer for {self._loop.time() - outage.began_at:.0f} s: {outage.reason}"

    # ---- called by the stage

    def on_committed(self, jobs: Sequence[Job]) -> None:
        if self._dead_letters is not None:
            self._dead_letters.count_stored(sum(job.is_dead_letter for job in jobs))
        if (receipts := self._options.receipts) is not None:
            for job in jobs:
                if job.outputs:
                    receipts.note_stored(job.record)
        self._workers.dispatch()
        self._notify()

    def on_refused(self, job: Job, error: Exception) -> None:
        was_letter = job.is_dead_letter
        self._schedule.reopen(job)
        if self.is_stopping or not job.window.is_open:
            _log.warning("%s is not committed, because an output is refused: %s", describe(job), error)
        elif was_letter and self._dead_letters is not None:  # `on_error` would make the same letter again at once
            self._workers.retry_later(job, error, self._dead_letters.note_unstored(job.record, error, job.attempts))
        else:
            job.refusal = mark_as_of_output(error)
            job.attempts -= 1  # the one that raises the refusal belongs to the attempt that has made the output
            self._schedule.retry(job)
            self._workers.dispatch()
