"""Moves a consumer's fetched records to the schedule.

It polls all the time, and takes records only when the runner could run out. So the member stays in its group and
follows rebalances however long a handler takes.
"""

import asyncio
from typing import Final

from ottla.client.consumer.backlog import Backlog
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.records import RecordFields
from ottla.client.consumer.subscription import NO_FINISHED_LIST, PartitionState
from ottla.client.registry.errors import RegistryError
from ottla.client.runtime.outage import is_outage
from ottla.client.worker.jobs import OFFSET, Intake, JobWindow
from ottla.client.worker.partitions.completion import Completion
from ottla.client.worker.partitions.windows import ConsumerParts, Windows
from ottla.client.worker.registry_wait import RegistryWait
from ottla.client.worker.worker import Worker
from ottla.errors import KafkaError

READ_RECORDS: Final = 500
"""The most records that are taken from the fetch buffer at once."""
READ_BYTES: Final = 1 << 20
"""No further batch is decoded for them beyond this size, or beyond a quarter of a partition's share of the memory."""


class PartitionReader:
    """Polls for a worker. `deserializers` are those of all records, unless the poller prepares them for each."""

    def __init__(
        self,
        worker: Worker,
        parts: ConsumerParts,
        windows: Windows,
        completion: Completion,
        deserializers: Deserializers | None,
    ) -> None:
        self._worker = worker
        self._schedule = worker.schedule
        self._ledger = worker.schedule.ledger
        self._poller, self._subscription, self._collector, _ = parts
        self._windows = windows
        self._completion = completion
        self._deserializers = deserializers if any(deserializers or ()) else None
        self._loop = asyncio.get_running_loop()
        self.registry = RegistryWait(worker, self._poller.preparations, self._poller.wake)
        self._unsaved: list[PartitionState] = []
        """The partitions whose starting positions must be committed before further records are read."""

    async def read(self, backlog: Backlog | None) -> None:
        """Poll until the end of the backlog, or until cancelled."""
        await self._completion.start()
        await self._poll(backlog)
        # Transactions commit starting positions too, but a stop gives up on a slow one with only a warning. The next
        # run would then begin at a later end of the log, and skip records.
        while self._completion.is_transform and self._find_unsaved(None):
            await self._save_starts()
            await self._poll(backlog)  # a rebalance may have refused the commit

    async def _poll(self, backlog: Backlog | None) -> None:
        """Poll and schedule records until the backlog ends. Without a backlog, go on for ever and only log outages."""
        while True:
            try:
                if await self._poller.next(self._take, None, backlog) is None:
                    return
                await self._save_starts()
            except KafkaError as error:
                if backlog is not None or not is_outage(error):
                    raise
                self._worker.report_outage(error)
            except RegistryError as error:
                self.registry.rest_or_raise(error)
            await asyncio.sleep(0)  # handlers start, and may make room

    def _take(self, end: int) -> bool | None:
        """Move buffered records of one partition, below the offset `end`, to the schedule. None if there are none."""
        if not self._schedule.wants_records():
            return None
        state = self._collector.peek_partition()
        if self._find_unsaved(state):
            return True
        if state is None:
            self.registry.end_outage()  # the record that needed a schema has been revoked
            return None
        window = self._windows.of(state)
        self._ledger.partition_count = len(self._subscription.states)
        if window.is_open and not window.is_full and not self._fill(state, window, end):
            return None
        if window.is_full or not window.is_open:
            self._windows.hold(state)
        return True

    def _fill(self, state: PartitionState, window: JobWindow, end: int) -> bool:
        """Add the next records to their window. Returns False if the first must wait for its deserializers."""
        self._follow_position(state, window)
        if (preparations := self._poller.preparations) is None:
            records = self._take_batch(end, min(READ_RECORDS, self._ledger.room(window)))
            deserializers = self._deserializers
        elif not self.registry.is_resting and (taken := self._poller.take_prepared(preparations)) is not None:
            records, deserializers = [taken[0]], taken[1]
            self.registry.end_outage()
        else:
            return False
        leader_epoch = state.epochs.before(records[0][OFFSET] + 1)  # batches are joined only within an epoch
        self._schedule.add(window, records, Intake(deserializers, leader_epoch, self._loop.time()))
        self._collector.acknowledge()  # the rule for a loop's last result does not apply
        self._worker.dispatch()
        return True

    def _follow_position(self, state: PartitionState, window: JobWindow) -> None:
        """If the position has jumped, tell the window which records beyond the new position are finished already."""
        if window.discard_count != state.discard_count:
            window.discard_count = state.discard_count
            self._schedule.note_jump(window)
            self._completion.inherit(state, window)
            state.finished_list = NO_FINISHED_LIST

    def _take_batch(self, end: int, limit: int) -> list[RecordFields]:
        """Take up to `limit` buffered records below the offset `end`, within the limit of `READ_BYTES`."""
        share = self._ledger.max_bytes // self._ledger.partition_count
        self._collector.widen(limit, min(READ_BYTES, share // 4 + 1))
        return self._collector.take_records(end, limit)

    # ---- starting positions

    def _find_unsaved(self, upcoming: PartitionState | None) -> bool:
        """Collect the partitions whose starting positions are not committed, and return whether there are any.

        The search is skipped if `upcoming`, the partition of the next record, has committed its start. `transform`
        leaves out partitions with pending records, because a plain commit could overwrite the offset of their
        transaction.
        """
        group = self._poller.group
        if group is not None and (upcoming is None or group.commits.unsaved_starts([upcoming])):
            self._unsaved = group.commits.unsaved_starts(self._subscription.states.values())
        if self._unsaved and self._completion.is_transform:
            self._unsaved = [state for state in self._unsaved if not self._windows.pending(state)[0]]
        return bool(self._unsaved)

    async def _save_starts(self) -> None:
        unsaved, self._unsaved = self._unsaved, []
        if unsaved and (group := self._poller.group) is not None:
            await group.wait(group.commits.save_starts(unsaved))
