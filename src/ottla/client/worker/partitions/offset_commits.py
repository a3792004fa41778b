"""The completion of `process`: a commit names the first unfinished record, and lists the finished ones beyond it.

The group sends these commits as it does for any consumer: periodically, before a revocation and at the end. So this
module only says what they contain, and has nothing to start or stop.

If a new group starts at "latest", `process` also commits that position before it calls the first handler. Otherwise a
worker that was killed early would start again at a later end, and skip the records in between.
"""

from collections.abc import Collection

from ottla.client.consumer import finished_list
from ottla.client.consumer.finished_list import CommitPlace, Inheritance
from ottla.client.consumer.subscription import PartitionState
from ottla.client.worker.jobs import JobWindow
from ottla.client.worker.ledger import OffsetLedger
from ottla.client.worker.partitions.completion import Completion
from ottla.client.worker.partitions.windows import Windows, finished_offset


class OffsetCommits(Completion):
    is_transform = False

    def __init__(self, ledger: OffsetLedger, windows: Windows, group_id: str) -> None:
        self._ledger = ledger
        self._windows = windows
        self._group_id = group_id

    def inherit(self, state: PartitionState, window: JobWindow) -> None:
        text = state.finished_list_at(state.position)
        window.inheritance = Inheritance(finished_list.decode(self._place(state, state.position), text))

    def to_commit(self, state: PartitionState) -> tuple[int, str]:
        window = self._windows.by_state.get(state)
        unfinished, runs = (None, []) if window is None else self._ledger.progress(window, state.position)
        offset = finished_offset(state, unfinished)
        if window is not None and window.discard_count == state.discard_count:
            return offset, finished_list.encode(self._place(state, offset), runs)
        return offset, state.finished_list_at(offset)  # nothing has been read from this position yet

    def list_at(self, state: PartitionState, offset: int) -> str:
        window = self._windows.by_state[state]
        runs = self._ledger.progress(window, state.position)[1] if window.discard_count == state.discard_count else []
        return finished_list.encode(self._place(state, offset), runs)

    def _place(self, state: PartitionState, offset: int) -> CommitPlace:
        return CommitPlace(self._group_id, state.topic_id, state.partition.partition, offset)

    async def start(self) -> None:
        pass

    def wake(self) -> None:
        pass

    async def flush(self, states: Collection[PartitionState]) -> None:
        pass

    def note_dropped(self, states: Collection[PartitionState]) -> None:
        pass

    def stop(self) -> None:
        pass

    async def close(self) -> None:
        pass

    def describe_registry_outage(self) -> None:
        return None
