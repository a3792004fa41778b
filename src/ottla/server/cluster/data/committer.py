"""Makes appends durable: one WAL row per flush, however many partitions it covers.

Records go into the row itself while the inline budget lasts, the smallest partitions first. The others are uploaded as
an object before their row is committed. Uploads overlap, but a flush is not ready before the earlier ones with which it
shares a partition, so each partition's runs commit in offset order.

If the database is the store, a large flush of one partition gets no row. It is committed by sealing its segment.

A producer repeats a request that is not committed within its timeout, and without idempotence both copies are stored.
So each commit takes all flushes that are ready. With a commit for each, a slow database would build up a queue.
And when an upload is given up, all records that wait for the store are discarded, or every copy would be committed once
the store is back.
"""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from ottla.server.cluster.data.inline_budget import InlineBudget
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.resources import Resources
from ottla.server.cluster.data.sealer import Sealer
from ottla.server.cluster.data.tasks import Tasks, new_ticket
from ottla.server.cluster.data.uploader import UPLOAD, upload
from ottla.server.cluster.data.wal import Run, encode_directory
from ottla.server.cluster.data.writer import LeaseWriter, WalRow
from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.store.interface import StoredObject
from ottla.server.storage_interface import Ticket

INLINE_BATCH_BYTES: Final = 256 << 10
"""A producer of larger batches has enough in flight to be fast through the store."""
INLINE_BYTES: Final = 4 << 20
OBJECT_BYTES: Final = 8 << 20
IDLE_LINGER_SECONDS: Final = 0.002
"""Collects the requests that a producer sends together. It then waits for responses, so more time gains nothing."""
BUSY_LINGER_SECONDS: Final = 0.025
"""Limits the rate of PUTs while others are running."""
BLOCKED_BATCHES: Final = 4
"""With this many batches in flight for each partition, a producer is about to wait for responses. Its limit is five."""
REFILL_BYTES: Final = 256 << 10
"""This much is worth a commit without waiting for more."""
MIN_REFILL_SECONDS: Final = 0.0008
"""Timers cannot keep a shorter wait."""
MAX_UPLOADS: Final = 4
MAX_UNCOMMITTED_BYTES: Final = 64 << 20


class _Queue:
    """Partitions with the number of their bytes that are in no flush yet, longest waiting first."""

    def __init__(self) -> None:
        self.sizes: dict[LedPartition, int] = {}
        self.total_bytes = 0

    def add(self, partition: LedPartition, size_bytes: int) -> None:
        self.sizes[partition] = self.sizes.get(partition, 0) + size_bytes
        self.total_bytes += size_bytes

    def pop(self, partition: LedPartition) -> int:
        size_bytes = self.sizes.pop(partition, 0)
        self.total_bytes -= size_bytes
        return size_bytes


class _Flush:
    """Everything that was appended to some partitions since their last flush."""

    def __init__(self, partitions: Iterable[LedPartition]) -> None:
        self.starts: dict[LedPartition, int] = {}
        self.ends: dict[LedPartition, int] = {}
        runs: list[Run] = []
        parts: list[bytes] = []
        for partition in partitions:
            for run, data in partition.take_appended():
                runs.append(run)
                parts.append(data)
                self.starts.setdefault(partition, run.base_offset)
                self.ends[partition] = run.end_offset
        self.directory = encode_directory(runs)
        self.payload = b"".join(parts)
        self.size_bytes = len(self.payload)
        self.stored: StoredObject | None = None
        """The object that holds the payload, once it is uploaded."""
        self.committed = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self.is_sealing = False
        """Its task may then be in the middle of a commit, and must not be cancelled."""

    @property
    def row(self) -> WalRow:
        return WalRow(self.directory, self.stored or self.payload)


class Committer:
    """Flushes the partitions of one lease. Its tasks fail if the lease is lost or the cache cannot be read."""

    def __init__(
        self,
        resources: Resources,
        writer: LeaseWriter,
        sealer: Sealer,
        tasks: Tasks,
        on_discarded: Callable[[list[LedPartition], StoreError], None],
    ) -> None:
        """`on_discarded` must stop all appends to its partitions, because their logs would have a gap."""
        self._loop = asyncio.get_running_loop()
        self.accepted_bytes = 0
        self.uncommitted_bytes = 0
        self.budget = InlineBudget(resources.inline_bytes_per_second, self._loop.time)
        self.sealer = sealer
        self._writer = writer
        self._resources = resources
        self._services = resources.services
        self._tasks = tasks
        self._on_discarded = on_discarded
        self._offload = resources.context.offload
        # A partition is in at most one of these queues.
        self._undecided = _Queue()
        self._for_store = _Queue()
        self._behind_upload = _Queue()
        """These can go inline in the commit of their object, which is sooner than another upload would end."""
        self._undecided_batches = 0
        self._urgent: set[LedPartition] = set()
        self._objects: list[_Flush] = []
        """The flushes that go to the store and are in no commit yet, oldest first."""
        self._last_object: dict[LedPartition, _Flush] = {}
        """The latest of them for each partition."""
        self._uploads = 0
        self._commit_wanted = asyncio.Event()
        self._upload_wanted = asyncio.Event()
        self._upload_wanted_at = 0.0
        self._is_held = False
        self._max_accepted_bytes = math.inf
        self._backpressure: Ticket | None = None
        tasks.spawn(self._commit_flushes())
        tasks.spawn(self._start_uploads())

    def add(self, partition: LedPartition, size_bytes: int, batches: int, is_urgent: bool) -> None:
        """Schedule appended batches. Urgent ones, which coordinators wait for, go inline before all others."""
        self.accepted_bytes += size_bytes
        self.uncommitted_bytes += size_bytes
        is_large = size_bytes > batches * INLINE_BATCH_BYTES and not self._avoids_uploads()
        if is_urgent:
            self._urgent.add(partition)
        if partition in self._behind_upload.sizes:
            size_bytes += self._behind_upload.pop(partition)
        if is_large or partition in self._for_store.sizes:
            self._send_to_store(partition, size_bytes + self._undecided.pop(partition))
        else:
            self._undecided.add(partition, size_bytes)
            self._undecided_batches += batches
            self._commit_wanted.set()

    def forget(self, partition: LedPartition) -> None:
        """Drop the unflushed bytes of a partition that takes no more appends."""
        self._urgent.discard(partition)
        self._release(sum(queue.pop(partition) for queue in (self._undecided, self._for_store, self._behind_upload)))

    def backpressure(self) -> Ticket | None:
        """See `SharedLog.backpressure`."""
        if self._backpressure is None and self._is_full():
            self._backpressure = new_ticket(self._offload)
        return self._backpressure

    def hold_producers(self, is_held: bool) -> None:
        """Apply backpressure however little is uncommitted, or stop doing so."""
        self._is_held = is_held
        self._release(0)

    def accept_up_to(self, total_bytes: float) -> None:
        """Apply backpressure once `accepted_bytes` reaches this total."""
        self._max_accepted_bytes = total_bytes
        self._release(0)

    def close(self) -> None:
        self._is_held, self._max_accepted_bytes = False, math.inf
        self._release(self.uncommitted_bytes)

    async def _commit_flushes(self) -> None:
        """Objects come first in a commit, because the inline records may continue their partitions."""
        while await self._commit_wanted.wait():
            flushes = self._take_uploaded()
            self._commit_wanted.clear()
            batches, self._undecided_batches = self._undecided_batches, 0
            if inline := self._choose_inline():
                flushes.append(self._take(inline))
            if not flushes:
                continue
            started_at = self._loop.time()
            await self._writer.append([flush.row for flush in flushes])
            seconds = self._loop.time() - started_at
            in_flight = batches + self._undecided_batches
            self._complete(*flushes)
            if inline:
                self.budget.note_commit(seconds)
                if in_flight >= BLOCKED_BATCHES * len(inline):
                    max_seconds = self._services.database.limits.max_refill_seconds
                    await self._wait_for_refill(in_flight, min(seconds / 2, max_seconds))

    # ---- inline

    async def _wait_for_refill(self, batches: int, seconds: float) -> None:
        """Give a producer that was blocked, and has just been acknowledged, time to send as many batches as before.

        Otherwise its five requests split into two groups, each of which waits for the other's commit. A producer that
        was not blocked has no requests waiting to be sent, so this wait would only add to its latency.
        """
        if seconds >= MIN_REFILL_SECONDS:
            with suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    while self._undecided_batches < batches and self._may_wait():
                        self._commit_wanted.clear()
                        await self._commit_wanted.wait()
            self._commit_wanted.set()

    def _may_wait(self) -> bool:
        has_upload_ended = len(self._objects) > self._uploads
        return self._undecided.total_bytes <= REFILL_BYTES and not self._urgent and not has_upload_ended

    def _choose_inline(self) -> list[LedPartition]:
        """Return the undecided partitions that go inline now, and move the others to the other queues."""
        sizes, self._undecided = self._undecided.sizes, _Queue()
        chosen, free_bytes = [], INLINE_BYTES
        self.budget.refill()
        for partition in sorted(sizes, key=lambda one: 0 if one in self._urgent else sizes[one]):
            size_bytes, is_urgent = sizes[partition], partition in self._urgent
            if partition in self._last_object:
                waiting_bytes = self._behind_upload.total_bytes + size_bytes
                if waiting_bytes <= INLINE_BYTES and self._may_go_inline(waiting_bytes, is_urgent=is_urgent):
                    self._behind_upload.add(partition, size_bytes)
                    continue
            elif size_bytes <= free_bytes and self._may_go_inline(size_bytes, is_urgent=is_urgent):
                self.budget.spend(size_bytes)
                free_bytes -= size_bytes
                chosen.append(partition)
                continue
            self._send_to_store(partition, size_bytes)
        return chosen

    def _may_go_inline(self, size_bytes: int, *, is_urgent: bool) -> bool:
        return self.budget.allows(size_bytes, is_urgent=is_urgent) or self._avoids_uploads()

    def _avoids_uploads(self) -> bool:
        """An upload into a slow database relieves it of nothing, and takes one more commit."""
        return (
            self._writer.commit_seconds >= self._services.database.limits.slow_commit_seconds
            and self._services.store.is_in_database
            and self._resources.inline_bytes_per_second > 0
        )

    # ---- objects

    def _send_to_store(self, partition: LedPartition, size_bytes: int) -> None:
        if not self._for_store.sizes:
            self._upload_wanted_at = self._loop.time()
        if partition not in self._for_store.sizes:  # those before it may all be waiting for their own uploads
            self._upload_wanted.set()
        self._for_store.add(partition, size_bytes)
        if self._for_store.total_bytes >= OBJECT_BYTES:
            self._upload_wanted.set()

    async def _start_uploads(self) -> None:
        while await self._upload_wanted.wait():
            self._upload_wanted.clear()
            while self._for_store.sizes and self._uploads < MAX_UPLOADS:
                due_at = self._upload_wanted_at + (BUSY_LINGER_SECONDS if self._uploads else IDLE_LINGER_SECONDS)
                if self._for_store.total_bytes < OBJECT_BYTES and self._loop.time() < due_at:
                    self._loop.call_at(due_at, self._upload_wanted.set)
                    break
                chosen, is_direct = self._choose_upload()
                if not chosen:
                    break
                self._start_upload(chosen, is_direct=is_direct)

    def _start_upload(self, chosen: list[LedPartition], *, is_direct: bool) -> None:
        for partition in chosen:
            self._for_store.pop(partition)
        flush = self._take(chosen)
        self._objects.append(flush)
        self._last_object.update(dict.fromkeys(flush.ends, flush))
        self._uploads += 1
        if is_direct:
            chosen[0].log.roll()
        flush.is_sealing = is_direct
        flush.task = self._tasks.spawn(self._flush_segment(flush) if is_direct else self._flush_object(flush))

    def _choose_upload(self) -> tuple[list[LedPartition], bool]:
        """Return the partitions of the next upload, and whether that is a single one which is sealed directly."""
        chosen: list[LedPartition] = []
        total_bytes, is_busy = 0, len(self._for_store.sizes) > 2 * MAX_UPLOADS
        for partition, size_bytes in self._for_store.sizes.items():
            if self.sealer.should_seal_directly(partition, size_bytes, is_busy=is_busy):
                if not chosen and partition not in self._last_object:  # otherwise it waits, and its segment grows
                    return [partition], True
            elif chosen and total_bytes + size_bytes > 2 * OBJECT_BYTES:
                break
            else:
                chosen.append(partition)
                total_bytes += size_bytes
        return chosen, False

    async def _flush_segment(self, flush: _Flush) -> None:
        ((partition, end_offset),) = flush.ends.items()
        with suppress(StoreError), self._services.database.retrying(UPLOAD):
            await self.sealer.seal_up_to(partition, end_offset)
        if partition.sealed_end < end_offset:  # the ordinary path retries, and continues during a handover
            flush.is_sealing = False
            await self._flush_object(flush)
        else:
            self._writer.direct_bytes += flush.size_bytes
            self._end_upload()
            self._remove_object(flush)
            self._complete(flush)

    async def _flush_object(self, flush: _Flush) -> None:
        with self._writer.new_object() as key:
            try:
                await upload(self._services, key, flush.payload)
            except StoreError as error:
                self._discard_waiting(error)
                return
            flush.payload, flush.stored = b"", StoredObject(key, flush.size_bytes)
            self._end_upload()
            await flush.committed.wait()

    def _discard_waiting(self, error: StoreError) -> None:
        """Give up all records that wait for the store, and those behind them. None of them is in a commit.

        The rest of each partition still commits: a flush that is being sealed is always its partition's first.
        """
        flushes = [flush for flush in self._objects if not flush.is_sealing]
        self._objects = [flush for flush in self._objects if flush.is_sealing]
        self._last_object = {partition: flush for flush in self._objects for partition in flush.ends}
        starts: dict[LedPartition, int | None] = dict.fromkeys(self._for_store.sizes)
        for flush in reversed(flushes):
            assert flush.task is not None
            flush.task.cancel()
            starts.update(flush.starts)
            if flush.stored is None:
                self._end_upload()
            self._release(flush.size_bytes)
        for partition, offset in starts.items():
            partition.discard_from(offset)
            self.forget(partition)
        self._on_discarded([partition for partition in starts if not partition.is_closed], error)

    def _end_upload(self) -> None:
        self._uploads -= 1
        self._upload_wanted.set()
        self._commit_wanted.set()

    def _take_uploaded(self) -> list[_Flush]:
        """Return the uploaded flushes that wait for no earlier upload, oldest first."""
        ready: list[_Flush] = []
        waiting: set[LedPartition] = set()
        for flush in list(self._objects):
            if flush.stored is not None and waiting.isdisjoint(flush.ends):
                self._remove_object(flush)
                ready.append(flush)
            else:
                waiting.update(flush.ends)
        return ready

    def _remove_object(self, flush: _Flush) -> None:
        """Let the records behind a flush follow it."""
        self._objects.remove(flush)
        self._upload_wanted.set()
        for partition in flush.ends:
            if self._last_object[partition] is flush:
                del self._last_object[partition]
                if size_bytes := self._behind_upload.pop(partition):
                    self._undecided.add(partition, size_bytes)

    # ---- accounting

    def _take(self, partitions: list[LedPartition]) -> _Flush:
        self._urgent.difference_update(partitions)
        return _Flush(partitions)

    def _complete(self, *flushes: _Flush) -> None:
        for flush in flushes:
            for partition, end_offset in flush.ends.items():
                partition.mark_committed(end_offset)
            flush.committed.set()
            self._release(flush.size_bytes)

    def _is_full(self) -> bool:
        return (
            self._is_held
            or self.uncommitted_bytes > MAX_UNCOMMITTED_BYTES
            or self.accepted_bytes >= self._max_accepted_bytes
        )

    def _release(self, size_bytes: int) -> None:
        self.uncommitted_bytes -= size_bytes
        if self._backpressure is not None and not self._is_full():
            self._offload.call_soon(self._backpressure.settle)
            self._backpressure = None
