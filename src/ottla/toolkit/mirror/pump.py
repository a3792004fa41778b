"""`Pump`: copies the partitions that one broker of the source leads.

It fetches them in one session and passes the batches to the target's leaders undecoded. The next fetch overlaps that
write, so a pump holds at most two responses. After any error or reconnection it releases the partition, and the copier
finds its resume point again.
"""

import asyncio
import time
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from ottla.client.errors import raise_error
from ottla.client.network.connection import Connection
from ottla.client.requests.fetch_session import FetchPosition, FetchSessionHandler
from ottla.client.requests.single_fetch import Fetched, records_of, send_fetch
from ottla.common.protocol.messages.fetch import PartitionData
from ottla.common.protocol.mirror import CopiedPartition
from ottla.common.records.batch import split_batches
from ottla.common.records.span import measure_batches
from ottla.errors import (
    CorruptMessage,
    FetchSessionIdNotFound,
    FetchSessionTopicIdError,
    InvalidFetchSessionEpoch,
    InvalidProducerIdMapping,
    InvalidRecord,
    KafkaError,
    NetworkException,
    RecordListTooLarge,
)
from ottla.model import FIRST_RESERVED_PRODUCER_ID, NO_OFFSET, TopicPartition
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.resume import DIVERGED, CopyPosition, Pair, Stop, missed_deletions, old_format
from ottla.toolkit.mirror.side import Copy, NoRecords, Side

PARTITION_BYTES: Final = 4 * 1024 * 1024
MAX_WAIT_MS: Final = 250
LINGER_SECONDS: Final = 0.05
"""The pause after a small response. Without it, a trickle of records would cost two requests each."""
LINGER_BELOW_BYTES: Final = 512 * 1024
REPORT_SECONDS: Final = 5.0
"""How often the target hears of an idle partition, which its lag metrics rely on."""
FIRST_PASS_MS: Final = 60_000
"""The time allowed for a compacted partition's first pass, even if `delete.retention.ms` is shorter."""
_CHANNEL: Final = "mirror"


@dataclass(slots=True, eq=False)
class PartitionCopy:
    """The progress of one partition, for as long as the copier runs.

    Attributes:
        pair: The partition.
        delete_retention_ms: For a compacted topic, how far the copy may fall behind.
        complete_ms: When the copy last had all the source's records.
        end: The target's durable log end, as far as known.
        first_offset: Where this run began; -1 until then.
        goal: The source's end at that time.
        has_reached_goal: Whether the target has confirmed that offset.
        began_empty: Whether the target had no record of it when this run began.
        was_complete: Whether it has had all the source's records at some time in this run.
        is_in_pump: False while the resume point has to be found.
        is_refused: Whether the target has refused a copy as not allowed.
        obstacle: The missing permission or lasting error that it is waiting out.
        failing_since: When its errors began, in monotonic seconds.
        stop: Why it cannot continue.
    """

    pair: Pair
    delete_retention_ms: int | None
    complete_ms: int
    end: int = 0
    first_offset: int = -1
    goal: int = -1
    has_reached_goal: bool = False
    began_empty: bool = False
    was_complete: bool = False
    is_in_pump: bool = False
    is_refused: bool = False
    obstacle: str | None = None
    failing_since: float | None = None
    stop: Stop | None = None

    @property
    def current_pair(self) -> Pair:
        """The mark knows of a first pass only for a whole topic, and not of one for a partition added later."""
        return self.pair._replace(is_first_pass=True) if self.began_empty and not self.was_complete else self.pair


class Supervisor(Protocol):
    """What a pump needs from the copier."""

    @property
    def fetch_bytes(self) -> int:
        """The pump's share of the memory, for one response."""

    def on_released(self, copy: PartitionCopy, cause: Stop | KafkaError, side: Side) -> None: ...

    def on_copied(self, size_bytes: int) -> None: ...

    def on_foreign_id(self, copy: PartitionCopy, producer_id: int) -> None:
        """The target refused a batch because it could issue the same producer id."""


@dataclass(slots=True, eq=False)
class _Cursor:
    """A partition while it is in the pump. `end` includes the batches that are being written."""

    copy: PartitionCopy
    end: int
    source_start: int
    source_end: int
    is_empty: bool
    reported: tuple[int, int] | None = None
    """The source's offsets that the target last heard of."""
    stalled_at: int = NO_OFFSET
    """The fetch offset at the last periodic report, if the source returned nothing although it had more."""


class _Shipment(NamedTuple):
    cursor: _Cursor
    copy: Copy
    complete_ms: int | None
    """When it was fetched, if it reaches the source's end."""


type _Shipments = dict[TopicPartition, _Shipment]


class Pump:
    """Call `run` once, and cancel it to stop."""

    def __init__(self, node_id: int, source: Side, target: Side, supervisor: Supervisor) -> None:
        self._node_id = node_id
        self._source = source
        self._target = target
        self._supervisor = supervisor
        self._session = FetchSessionHandler()
        self._connection: Connection | None = None
        self._cursors: dict[TopicPartition, _Cursor] = {}
        self._positions: dict[TopicPartition, FetchPosition] = {}
        self._epochs: dict[TopicPartition, int] = {}
        self._passed_over: dict[TopicPartition, None] = {}
        """The partitions that the last responses left behind, in the order of their turns to be fetched first."""
        self._has_partitions = asyncio.Event()
        self._has_new_partitions = False
        self._report_at = 0.0

    def __len__(self) -> int:
        return len(self._cursors)

    def add(self, copy: PartitionCopy, point: CopyPosition) -> None:
        """Start copying a partition from its resume point."""
        key, offset = copy.pair.key, point.next_offset
        self._cursors[key] = _Cursor(copy, point.end, point.source_start, point.source_end, point.is_empty)
        self._positions[key] = self._source.position(key, copy.pair.source_id, offset, PARTITION_BYTES)
        self._epochs[key] = point.epoch
        copy.is_in_pump = self._has_new_partitions = True
        self._has_partitions.set()

    def remove(self, copy: PartitionCopy) -> None:
        """Stop copying a partition, if it is here. A write in flight may still take effect."""
        key = copy.pair.key
        if key in self._cursors and self._cursors[key].copy is copy:
            del self._cursors[key], self._positions[key], self._epochs[key]
            self._passed_over.pop(key, None)
            copy.is_in_pump = False

    def _release(self, cursor: _Cursor, cause: Stop | KafkaError, side: Side) -> None:
        if self._is_current(cursor):
            self.remove(cursor.copy)
            self._supervisor.on_released(cursor.copy, cause, side)

    def _is_current(self, cursor: _Cursor) -> bool:
        return self._cursors.get(cursor.copy.pair.key) is cursor

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            writing: asyncio.Task[None] | None = None
            while True:
                while not self._cursors:
                    self._connection = None
                    self._has_partitions.clear()
                    await self._has_partitions.wait()
                shipments = await self._read(writing)
                should_linger = _is_trickle(shipments)
                if writing is not None:
                    await writing
                writing = tasks.create_task(self._write(shipments))
                if should_linger:
                    await asyncio.sleep(LINGER_SECONDS)

    # ---- reading

    async def _read(self, writing: asyncio.Task[None] | None) -> _Shipments:
        """Fetch once while the previous response is being written, and return what the target must be sent next."""
        cursors, asked_ms = dict(self._cursors), wall_ms()
        shipments: _Shipments = {}
        try:
            fetched = await self._fetch()
            if writing is not None:
                await writing  # a partition that stops here keeps all that came before
            for key, row in fetched.partitions.items():
                if key in cursors and self._is_current(cursors[key]):
                    self._take(cursors[key], row, asked_ms, shipments)
            if not fetched.is_throttled:
                self._take_turns(fetched)
            if time.monotonic() >= self._report_at and not fetched.is_throttled:
                self._report_at = time.monotonic() + REPORT_SECONDS
                await self._report_idle(
                    [one for key, one in cursors.items() if key not in shipments], asked_ms, shipments
                )
        except (FetchSessionIdNotFound, InvalidFetchSessionEpoch, FetchSessionTopicIdError) as error:
            self._session.reset(is_forgotten=isinstance(error, FetchSessionIdNotFound))
        except KafkaError as error:
            for cursor in cursors.values():
                self._release(cursor, error, self._source)
        return shipments

    async def _fetch(self) -> Fetched:
        connection = await self._source.cluster.connection_to(self._node_id, _CHANNEL)
        previous, self._connection = self._connection, connection
        if previous is not None and previous is not connection:
            # A broker that was restored meanwhile repeats its leader epochs, so a fetch would not reveal it.
            raise NetworkException(f"{connection.address}: the connection was lost")
        if self._has_new_partitions:  # only a full response is sure to describe them
            self._has_new_partitions = False
            self._session.reset()
        positions = {key: self._positions[key] for key in self._passed_over} | self._positions
        plan, max_bytes = self._session.plan(positions), self._supervisor.fetch_bytes
        fetched = await send_fetch(
            self._source.cluster,
            connection,
            plan,
            max_bytes=max_bytes,
            max_wait_ms=MAX_WAIT_MS,
            last_epochs=self._epochs,
        )
        self._session.accept(fetched.session_id)
        return fetched

    def _take_turns(self, fetched: Fetched) -> None:
        """Without a session the source serves partitions in our order, and an oversized batch only to the first."""
        if self._passed_over:
            del self._passed_over[next(iter(self._passed_over))]
        for key, row in fetched.partitions.items():
            if key in self._positions and row.high_watermark > self._positions[key].offset:
                self._passed_over.setdefault(key)
            else:
                self._passed_over.pop(key, None)

    def _take(self, cursor: _Cursor, row: PartitionData, asked_ms: int, shipments: _Shipments) -> None:
        key, records = cursor.copy.pair.key, records_of(row)
        offset = self._positions[key].offset
        try:
            raise_error(row.error_code)
            span = measure_batches(records, offset, self._epochs[key])
        except KafkaError as error:
            self._release(cursor, error, self._source)
            return
        if row.diverging_epoch.end_offset >= 0 or span.base_offset < cursor.end:
            self._release(cursor, DIVERGED, self._source)
        elif span.ends_at_old_format and not span.size_bytes:
            self._release(cursor, old_format(offset), self._source)
        elif span.has_gaps and (stop := _missed_deletions(cursor)):
            self._release(cursor, stop, self._source)
        elif span.size_bytes or (row.log_start_offset, row.high_watermark) != cursor.reported:
            cursor.source_start, cursor.source_end = row.log_start_offset, row.high_watermark
            self._epochs[key] = span.leader_epoch
            shipments[key] = self._ship(cursor, records[: span.size_bytes] or None, span.next_offset, asked_ms)

    def _ship(self, cursor: _Cursor, records: memoryview | None, next_offset: int, asked_ms: int) -> _Shipment:
        """Advance a cursor, and return the copy that takes the target there."""
        pair = cursor.copy.pair
        if records is None and next_offset < cursor.source_end and cursor.is_empty:
            next_offset = cursor.end  # the first batch may begin before the source's log start
        else:
            self._positions[pair.key] = self._positions[pair.key]._replace(offset=next_offset)
        report = CopiedPartition(
            expected_end=cursor.end, fill_to=next_offset, source_start=cursor.source_start, source_end=cursor.source_end
        )
        cursor.end, cursor.reported = next_offset, (cursor.source_start, cursor.source_end)
        if cursor.is_empty:
            cursor.copy.complete_ms = asked_ms + max(0, FIRST_PASS_MS - (cursor.copy.delete_retention_ms or 0))
            cursor.is_empty = records is None
        complete_ms = asked_ms if next_offset >= cursor.source_end else None
        return _Shipment(cursor, Copy(pair.target_id, report, records), complete_ms)

    async def _report_idle(self, cursors: list[_Cursor], asked_ms: int, shipments: _Shipments) -> None:
        had_room = _size_bytes(shipments) < LINGER_BELOW_BYTES
        for cursor in filter(self._is_current, cursors):
            key = cursor.copy.pair.key
            offset = next_offset = self._positions[key].offset
            if had_room and offset == cursor.stalled_at:
                next_offset = await self._skip_removed_tail(cursor, offset)
            cursor.stalled_at = offset if next_offset < cursor.source_end else NO_OFFSET
            if self._is_current(cursor):
                shipments[key] = self._ship(cursor, None, next_offset, asked_ms)

    async def _skip_removed_tail(self, cursor: _Cursor, offset: int) -> int:
        """Return the source's end if compaction has removed all batches up to it, and otherwise `offset`."""
        key, source = cursor.copy.pair.key, self._source
        batch = (await source.batches_at({key: (cursor.copy.pair.source_id, offset)}))[key]
        if isinstance(batch, NoRecords):
            self._release(cursor, batch, source)
        if batch != b"":
            return offset
        if stop := _missed_deletions(cursor):
            self._release(cursor, stop, source)
        return cursor.source_end

    # ---- writing

    async def _write(self, shipments: _Shipments) -> None:
        copies = {key: one.copy for key, one in shipments.items() if self._is_current(one.cursor)}
        try:
            states = await self._target.send(copies, channel=f"{_CHANNEL}-{self._node_id}")
        except KafkaError as error:
            states = dict.fromkeys(copies, error)
        for key, state in states.items():
            cursor, sent, complete_ms = shipments[key]
            if isinstance(state, KafkaError):
                self._fail(cursor, sent, state)
            elif self._is_current(cursor):
                copy = cursor.copy
                copy.end, copy.complete_ms = sent.report.fill_to, max(copy.complete_ms, complete_ms or 0)
                copy.was_complete |= complete_ms is not None
                copy.has_reached_goal = copy.end >= copy.goal
                copy.obstacle = copy.failing_since = None
                self._supervisor.on_copied(len(sent.records or b""))
        shipments.clear()  # frees the response while the pump waits for the next

    def _fail(self, cursor: _Cursor, sent: Copy, error: KafkaError) -> None:
        cause: Stop | KafkaError = error
        if isinstance(error, CorruptMessage | InvalidRecord | RecordListTooLarge):
            cause = Stop(f"the target refuses a batch of the source: {error}")
        elif isinstance(error, InvalidProducerIdMapping):
            ids = (batch.producer_id for batch in split_batches(sent.records or b""))
            self._supervisor.on_foreign_id(cursor.copy, max(one for one in ids if one < FIRST_RESERVED_PRODUCER_ID))
        self._release(cursor, cause, self._target)


def _missed_deletions(cursor: _Cursor) -> Stop | None:
    return None if cursor.is_empty else missed_deletions(cursor.copy.delete_retention_ms, cursor.copy.complete_ms)


def _size_bytes(shipments: _Shipments) -> int:
    return sum(len(one.copy.records or b"") for one in shipments.values())


def _is_trickle(shipments: _Shipments) -> bool:
    """Whether a response was small although it had all there is. One can also be small because a segment ended."""
    is_behind = any(one.copy.records is not None and one.complete_ms is None for one in shipments.values())
    return not is_behind and _size_bytes(shipments) < LINGER_BELOW_BYTES
