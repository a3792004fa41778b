"""Finds records that a mirror has lost below its end, as after `ottla storage repair` or the loss of a segment.

The whole copy is read. A *hole* is a run of offsets at which it has no record, and the source is read only there. A
hole is harmless if the source has no record in it either, as after retention or compaction. Otherwise it is a loss.

The two clusters compact at different times, so a compacted copy may lack a record that the source still has. That is
a loss only if it changes the last committed value of a key.
"""

import asyncio
from collections.abc import AsyncIterator, Set
from itertools import batched
from typing import Final

from ottla.client.requests.results import or_raise
from ottla.common.records.batch import RecordBatch
from ottla.errors import CorruptMessage, KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.mirror.forward_reader import ForwardReader, is_abort
from ottla.toolkit.mirror.model import Selection
from ottla.toolkit.mirror.resume import Pair, pairs_of
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.survey import Survey

PARTITIONS_AT_ONCE: Final = 8
"""Each holds a response of both clusters in memory."""


async def find_losses(
    source: Side, target: Side, survey: Survey, selection: Selection, partitions: Set[TopicPartition]
) -> dict[TopicPartition, str]:
    """Describe those of the partitions that have lost a record which the source still has, or cannot be read."""
    if selection.checks_ends_only:
        return {}
    pairs = [
        pair
        for name, mirror in survey.mirrors.items()
        if name in survey.originals
        for pair in pairs_of(survey.originals[name], mirror)
        if pair.key in partitions
    ]
    keys = [pair.key for pair in pairs]
    stable = await target.offsets(keys, LATEST_TIMESTAMP, isolation=IsolationLevel.READ_COMMITTED)
    ends = await target.offsets(keys, LATEST_TIMESTAMP)
    starts, source_ends = await source.offsets(keys, EARLIEST_TIMESTAMP), await source.offsets(keys, LATEST_TIMESTAMP)
    problems = {}

    async def check(pair: Pair) -> None:
        key = pair.key
        try:
            offsets = range(or_raise(starts[key]), min(or_raise(ends[key]), or_raise(source_ends[key])))
            for _ in range(2):  # retention or compaction during one search can look like a loss
                if (lost := await _LossSearch(source, target, pair).first_loss(offsets, or_raise(stable[key]))) is None:
                    return
        except KafkaError as error:
            problems[key] = f"the copy cannot be checked for lost records (--ends-only skips this): {error}"
        else:
            problems[key] = (
                f"the copy has lost the record at offset {lost}, and perhaps others; mirror the source into a new "
                "target, or back up this one, which may have the only copy of other records, and then delete the "
                "topic there and copy it again (see docs/mirror/standby.md)"
            )

    for chunk in batched(pairs, PARTITIONS_AT_ONCE):
        await asyncio.gather(*map(check, chunk))
    return problems


class _LossSearch:
    """Searches one partition. Its methods return the offset of a lost record or None, and raise `KafkaError`."""

    def __init__(self, source: Side, target: Side, pair: Pair) -> None:
        self._source = source
        self._target = target
        self._pair = pair
        self._lost_batches: list[int] = []
        """The offsets of unreadable batches and missing abort markers. They harm consumers, whatever else is there."""

    def _original(self, isolation: IsolationLevel) -> ForwardReader:
        return ForwardReader(self._source, self._pair.key, self._pair.source_id, isolation)

    def _copy(self, isolation: IsolationLevel) -> ForwardReader:
        return ForwardReader(self._target, self._pair.key, self._pair.target_id, isolation)

    async def first_loss(self, offsets: range, last_stable_offset: int) -> int | None:
        """Compaction stops at the copy's last stable offset, so from there on every record must be present."""
        if self._pair.is_compacted:
            compacted = range(offsets.start, min(last_stable_offset, offsets.stop))
            if (lost := await self._lost_value(compacted)) is not None:
                return lost
            offsets = offsets[len(compacted) :]
        original = self._original(IsolationLevel.READ_UNCOMMITTED)
        async for hole in self._holes(IsolationLevel.READ_UNCOMMITTED, offsets):
            async for record in original.records(hole):
                return record.offset
        return min(self._lost_batches, default=None)

    async def _lost_value(self, offsets: range) -> int | None:
        """Find a record that the copy lacks although no later one replaces it."""
        original, position = self._original(IsolationLevel.READ_COMMITTED), offsets.start
        lacking: dict[bytes, tuple[int, bool]] = {}  # by key, the record's offset and whether it is a tombstone

        async def drop_replaced(until: int) -> None:
            if lacking:
                async for record in original.records(range(position, until)):
                    if record.key in lacking:
                        del lacking[record.key]
                        if not lacking:
                            return

        async for hole in self._holes(IsolationLevel.READ_COMMITTED, offsets):
            await drop_replaced(hole.start)
            async for record in original.records(hole):
                if record.key is not None:  # compaction removes the others
                    lacking[record.key] = record.offset, record.value is None
            position = hole.stop
        if lacking:  # a running copier may have delivered the replacements meanwhile
            key = self._pair.key
            await drop_replaced(or_raise((await self._source.offsets([key], LATEST_TIMESTAMP))[key]))
        if values := [offset for offset, is_tombstone in lacking.values() if not is_tombstone]:
            return min(values)
        return await self._lost_tombstone({key: offset for key, (offset, _) in lacking.items()}, offsets.start)

    async def _lost_tombstone(self, tombstones: dict[bytes, int], start: int) -> int | None:
        """A tombstone has expired rightly unless the copy still has a value that it deletes."""
        earlier = range(start, max(tombstones.values(), default=start))
        async for record in self._copy(IsolationLevel.READ_COMMITTED).records(earlier):
            if record.key is not None and record.value is not None and record.offset < tombstones.get(record.key, -1):
                return tombstones[record.key]
        return None

    async def _holes(self, isolation: IsolationLevel, offsets: range) -> AsyncIterator[range]:
        """Yield the runs of `offsets` at which the copy has no record, and note the losses that show on the way."""
        copy, original = self._copy(isolation), self._original(IsolationLevel.READ_UNCOMMITTED)
        position = batch_end = offsets.start
        in_transaction: set[int] = set()
        while (batch := await self._next_readable(copy, offsets, batch_end)) is not None:
            await self._note_lost_aborts(original, range(batch_end, batch.base_offset), in_transaction)
            batch_end = batch.next_offset
            if batch.is_control:
                in_transaction.discard(batch.producer_id)
            elif batch.is_transactional:
                in_transaction.add(batch.producer_id)
            for start, stop in _runs_of(batch):
                if position < start and position < offsets.stop:
                    yield range(position, min(start, offsets.stop))
                position = max(position, stop)
        await self._note_lost_aborts(original, range(batch_end, offsets.stop), in_transaction)
        self._lost_batches += copy.corrupt_offsets
        if position < offsets.stop:
            yield range(position, offsets.stop)

    async def _next_readable(self, copy: ForwardReader, offsets: range, position: int) -> RecordBatch | None:
        """Return the copy's next batch. Its broker stops readers at a missing segment, which is a loss as well."""
        try:
            return await copy.next_batch(offsets)
        except CorruptMessage:
            self._lost_batches.append(position)
            return None

    async def _note_lost_aborts(self, original: ForwardReader, gap: range, producer_ids: Set[int]) -> None:
        """Without its abort marker, a transaction of the copy stays open or is committed with the producer's next."""
        while gap and producer_ids and (batch := await original.next_batch(gap)) is not None:
            if batch.producer_id in producer_ids and is_abort(batch):
                self._lost_batches.append(batch.base_offset)


def _runs_of(batch: RecordBatch) -> list[tuple[int, int]]:
    """Return the start and stop of each run of records. Only batches that compaction has thinned out are decoded."""
    if is_abort(batch):  # a repair writes these in place of lost records
        return []
    if batch.count > batch.last_offset_delta:
        return [(batch.base_offset, batch.next_offset)]
    return [(record.offset, record.offset + 1) for record in batch.decode()]
