"""Streams the values of one blocking `send_many` to the event loop, without a thread switch for each.

The calling thread reads and serializes the values, and adds them to a list. A task on the loop empties that list into
batches, so a slow source's records are sent as they come. After each megabyte, the thread waits for that task, which
limits the memory.

A flush, a commit and a close wait for that task too. So they include each value that was read before them, even if the
source itself calls them, or has ended the call with `sys.exit`.
"""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

from ottla.client.producer.own_records import OwnRecords
from ottla.client.producer.queueing import QueueingProducer
from ottla.client.producer.router import OutgoingRecord
from ottla.client.producer.runs import OutputRun, ValueRun
from ottla.client.runtime.loop_thread import LoopThread


class Feed:
    """One call of `send_many`.

    `complete` is called with each record on the calling thread, and sets the record's partition and transaction. It is
    None if the producer has neither a partitioner nor transactions.
    """

    def __init__(
        self,
        loop: LoopThread,
        producer: QueueingProducer,
        topic: str,
        complete: Callable[[OutgoingRecord], None] | None,
    ) -> None:
        self._loop = loop
        self._producer = producer
        self._topic = topic
        self._complete = complete
        self._own = OwnRecords()
        self._run = OutputRun(producer.router, self._own, [])
        self._task: asyncio.Task[None] | None = None
        """The latest task that empties the list. There is only one at a time, which keeps the records in order."""
        self._transaction = 0
        """The transaction of all records in the list."""

    # ---- on the calling thread

    def send_all(self, values: Iterator[Any], key: Callable[[Any], Any] | None) -> int:
        """Send the values, wait for their results, and return their number."""
        self._loop.check_usable()
        source = ValueRun(self._producer.router, self._own, self._topic, values, key)
        complete = None if self._complete is None else self._complete_in_order
        try:
            while self._run.read_ahead(source, complete, self._schedule) and self._own.error is None:
                self._loop.run(self._drain())
            if source.error is not None:
                raise source.error
        except Exception:  # the earlier records are still delivered, and an error of theirs is raised instead
            self._loop.run(self._finish())
            raise
        self._loop.run(self._finish())
        return self._run.count

    def _complete_in_order(self, record: OutgoingRecord) -> None:
        """Call `complete`. If the source has begun another transaction, first empty the list of the earlier records."""
        assert self._complete is not None
        self._complete(record)
        if record.transaction != self._transaction:
            self._loop.run(self._drain())
            self._transaction = record.transaction

    def _schedule(self) -> None:
        self._loop.start(self._drain)

    # ---- on the loop

    async def _drain(self) -> None:
        """Wait until the list is empty. If Ctrl-C cancels this wait, it also cancels the task."""
        if self._task is not None and self._task.cancelling():
            return  # the task may have dropped a record, so the later ones must not follow
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._append_all(), eager_start=True)
            self._producer.add_feed(self._task, self._run)
        await self._task

    async def _append_all(self) -> None:
        while True:
            self._run.is_scheduled = False
            if not self._run.waiting_count or self._own.error is not None:
                return
            try:
                with self._producer._sending():
                    await self._producer.catch_up(self._topic)
                    await self._producer._append_run(self._run, self._transaction)
            except Exception as error:
                self._own.fail(error)

    async def _finish(self) -> None:
        await self._drain()
        await self._producer._wait_for(self._own)
