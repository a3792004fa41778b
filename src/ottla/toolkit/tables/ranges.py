"""The offsets that a table covers, and their records.

The client's background loop fetches them, so callers may be on any thread, or inside another event loop.
"""

import sys
import threading
from collections.abc import AsyncGenerator, Collection, Generator, Iterable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.arguments.validation import conform
from ottla.client.consumer.open_transactions import describe_blocked, wait_for_transactions
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.requests.list_offsets import OffsetAndTimestamp
from ottla.client.runtime.loop_thread import shared_loop
from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.common.clock import SystemClock
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.times import ExactTime
from ottla.common.records.record import Record
from ottla.errors import CorruptMessage, KafkaError, OffsetOutOfRange, UnknownTopicOrPartition
from ottla.model import IsolationLevel, TopicId, TopicPartition
from ottla.toolkit.manage.gaps import error_at_gap
from ottla.toolkit.manage.positions import (
    END,
    READ_FROM,
    READ_UNTIL,
    START,
    Anchor,
    Position,
    Resolved,
    Use,
    check_order,
    missed_starts,
    parse_position,
    resolve,
)
from ottla.toolkit.manage.topic_settings import topic_settings
from ottla.toolkit.search.fetching import Ranges, log_ranges, read_ranges
from ottla.toolkit.tables.errors import TableError

CHUNK_RECORDS: Final = 20_000
CHUNK_BYTES: Final = 16 * 1024 * 1024
PARTITION_BYTES: Final = 1024 * 1024
PROGRESS_OFFSETS: Final = 100_000
"""Reads of at least this many offsets show their progress."""

type Bound = int | str | datetime | Mapping[int, int] | Position | None

_COMMITTED: Final = IsolationLevel.READ_COMMITTED
_POLICY: Final = "cleanup.policy"
_has_progress: Final = threading.Event()


@dataclass
class RecordChunk:
    """Records that are decoded together, and the partition of each."""

    partitions: list[int] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)
    size: int = 0

    def add(self, partition: int, records: list[Record]) -> None:
        self.partitions += [partition] * len(records)
        self.records += records
        self.size += sum([len(record.value or b"") + len(record.key or b"") for record in records])

    @property
    def is_full(self) -> bool:
        return len(self.records) >= CHUNK_RECORDS or self.size >= CHUNK_BYTES


class TopicSource:
    """A topic on a cluster. Each call has its own connections. Raises `KafkaError`."""

    def __init__(
        self, bootstrap: str | Iterable[str], topic: str, settings: ClusterSettings | None, shows_progress: bool
    ) -> None:
        self.topic = topic
        self._shows_progress = shows_progress
        self._bootstrap = conform("bootstrap", bootstrap, str | Iterable[str])
        self._settings = settings
        self._topic_id: TopicId | None = None

    def is_compacted(self) -> bool | None:
        """Return whether the topic is compacted, or None if the cluster does not show its policy to this reader."""

        async def look_up() -> bool | None:
            async with Admin(self._bootstrap, cluster=self._settings) as admin:
                settings = (await topic_settings(admin, [self.topic], [_POLICY])).get(self.topic, {})
            return "compact" in (settings[_POLICY].value or "") if _POLICY in settings else None

        return shared_loop().run(look_up())

    def resolve(self, partitions: Collection[int] | None, start: Bound, end: Bound, *, waits: bool = True) -> Ranges:
        """Look up the committed offsets from `start` up to `end`.

        An open transaction hides all later records of its partition, even committed ones. So this `waits` for it, and
        raises `TableError` if it stays open. A caller that starts at each partition's own offset need not wait, because
        its next read continues where this one ends.
        """
        first, last = _position(start, READ_FROM, START), _position(end, READ_UNTIL, END)
        waits = waits and (end is not None or not isinstance(start, Mapping))
        logs, found, stops = shared_loop().run(self._look_up(partitions, (start, end), first, last, waits=waits))
        for problem in missed_starts(first, logs, found):
            doubt(problem)
        starts, ends = ({key: one.offset for key, one in bound.items()} for bound in (found, stops))
        for key, log in logs.items():
            if isinstance(start, Mapping) and key.partition in start:
                starts[key] = wanted = start[key.partition]
                if not log.start <= wanted <= log.stop:
                    problem = f"{key} has offsets {log.start} to {log.stop}"
                    raise OffsetOutOfRange(f"{problem}, so reading cannot begin at {wanted}")
            if isinstance(end, Mapping):
                ends[key] = max(log.start, min(end.get(key.partition, log.stop), log.stop))
        check_order(first, last, [ends[key] - offset for key, offset in starts.items()])
        return {key: range(offset, max(offset, ends[key])) for key, offset in starts.items()}

    async def _look_up(
        self,
        partitions: Collection[int] | None,
        bounds: tuple[Bound, Bound],
        first: Position,
        last: Position,
        *,
        waits: bool,
    ) -> tuple[Ranges, dict[TopicPartition, Resolved], dict[TopicPartition, Resolved]]:
        """Return the committed offsets of the logs, and both positions."""
        async with Admin(self._bootstrap, cluster=self._settings) as admin:
            (topic,) = await admin.cluster.require_topics([self.topic])
            self._topic_id = self._topic_id or topic.topic_id
            existing = sorted(one.partition for one in topic.partitions)
            named = chain(partitions or (), *(bound for bound in bounds if isinstance(bound, Mapping)))
            if missing := [number for number in named if number not in existing]:
                raise UnknownTopicOrPartition(f"topic {self.topic!r} has no partition {missing[0]}")
            keys = [TopicPartition(self.topic, one) for one in existing if partitions is None or one in partitions]
            if waits:
                ends = await _written_ends(admin, keys, last, bounds[1])
                if blocked := await wait_for_transactions(admin.cluster, ends):
                    raise TableError(describe_blocked(blocked))
            logs = await log_ranges(admin, keys, _COMMITTED)
            look_up = partial(_offsets_at, admin, _COMMITTED)
            return logs, await resolve(first, logs, look_up), await resolve(last, logs, look_up)

    def read(self, ranges: Ranges, *, keeps_receipts: bool = False) -> Generator[RecordChunk]:
        """Yield the committed records in the ranges, in each partition's order.

        A replay's receipts and marks are no dead letters, so they are left out. But a copy of the topic needs them, or
        the letters that they have finished would be due again.
        """
        loop, total = shared_loop(), sum(map(len, ranges.values()))
        done = dict.fromkeys(ranges, 0)
        chunks = self._chunks(ranges, done, keeps_receipts)

        async def advance() -> RecordChunk | None:
            return await anext(chunks, None)

        async def close() -> None:
            with suppress(RuntimeError):  # it is running if Ctrl-C has cancelled `advance`, and that closes it
                await chunks.aclose()

        shows_progress = (
            self._shows_progress and total >= PROGRESS_OFFSETS and sys.stderr is not None and sys.stderr.isatty()
        )
        try:
            while True:
                if shows_progress:
                    show_progress(f"{self.topic[:40]}: {sum(done.values()) / total:.0%} of {total:,} offsets")
                if (chunk := loop.run(advance())) is None:
                    return
                yield chunk
        finally:
            loop.start(close)  # without waiting, since the garbage collector may close this generator on any thread
            if shows_progress:
                show_progress("")

    async def _chunks(
        self, ranges: Ranges, done: dict[TopicPartition, int], keeps_receipts: bool
    ) -> AsyncGenerator[RecordChunk]:
        async with Admin(self._bootstrap, cluster=self._settings) as admin:
            await self._check_topic(admin)
            chunk = RecordChunk()
            async with aclosing(
                read_ranges(admin.cluster, ranges, _COMMITTED, partition_bytes=PARTITION_BYTES)
            ) as runs:
                async for partition, records, _ in runs:
                    rows = records if keeps_receipts else list(filter(is_no_receipt, records))
                    chunk.add(partition.partition, rows)
                    done[partition] = records[-1].offset + 1 - ranges[partition].start
                    if chunk.is_full:
                        yield chunk
                        chunk = RecordChunk()
            await admin.cluster.refresh()
            await self._check_topic(admin)
        if chunk.records:
            yield chunk

    async def _check_topic(self, admin: Admin) -> None:
        if (await admin.cluster.require_topics([self.topic]))[0].topic_id != self._topic_id:
            raise UnknownTopicOrPartition(f"topic {self.topic!r} was deleted and created again")


async def _offsets_at(
    admin: Admin, isolation: IsolationLevel, times: Mapping[TopicPartition, int]
) -> Mapping[TopicPartition, OffsetAndTimestamp | KafkaError]:
    found = await admin.list_offsets(times, isolation)
    return {key: error_at_gap(key, None) if isinstance(one, CorruptMessage) else one for key, one in found.items()}


async def _written_ends(
    admin: Admin, keys: list[TopicPartition], last: Position, end: Bound
) -> dict[TopicPartition, int]:
    """Return where the range would end in each partition if no transaction were open."""
    written = await log_ranges(admin, keys, IsolationLevel.READ_UNCOMMITTED)
    look_up = partial(_offsets_at, admin, IsolationLevel.READ_UNCOMMITTED)
    ends = {key: one.offset for key, one in (await resolve(last, written, look_up)).items()}
    if isinstance(end, Mapping):
        return {key: min(offset, end.get(key.partition, offset)) for key, offset in ends.items()}
    return ends


def _position(bound: Bound, use: Use, default: Position) -> Position:
    """Return the position that a bound has in all partitions. Offsets for single partitions override the default."""
    if bound is None or isinstance(bound, Mapping | Position):
        return bound if isinstance(bound, Position) else default
    if isinstance(bound, ExactTime):
        return Position(Anchor.TIME, bound)
    if isinstance(bound, datetime) and bound.utcoffset() is None:
        raise ValueError(f"the time {bound.isoformat()} needs a time zone, such as datetime.UTC")
    if isinstance(bound, str) and bound.isdecimal():
        raise ValueError(f"{bound!r} may be an offset or a time; pass an int for an offset, or a datetime")
    return parse_position(f"{bound:d}" if isinstance(bound, int) else f"@{bound}", use, SystemClock().wall_ms())


def show_progress(text: str) -> None:
    """Write a line that the next one overwrites. No text removes it."""
    if text or _has_progress.is_set():
        (_has_progress.set if text else _has_progress.clear)()
        sys.stderr.write(f"{text:79}\r")
        sys.stderr.flush()
