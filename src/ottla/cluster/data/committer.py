"""Makes appends durable: one WAL row per flush, however many partitions it covers.

Small flushes go into the row itself, within a byte rate that protects the database. Everything else is uploaded as an
object first. Uploads overlap but commit in order, and an inline flush excludes partitions that have one outstanding,
so each partition's runs commit in offset order.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterable
from typing import Final

from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.tasks import Backoff, Tasks, new_ticket
from ottla.cluster.data.wal import Run, encode_directory
from ottla.cluster.data.writer import LeaseWriter
from ottla.cluster.errors import StoreError
from ottla.cluster.store import ObjectStore
from ottla.engine import Offload, Ticket

INLINE_BYTES: Final = 256 << 10
INLINE_BYTES_PER_SECOND: Final = 2 << 20
OBJECT_BYTES: Final = 8 << 20
IDLE_OBJECT_BYTES: Final = 2 << 20
"""Enough for an upload while no other is running. One producer's requests in flight rarely fill a whole object."""
LINGER_SECONDS: Final = 0.1
BURST_PARTITIONS: Final = 16
BURST_SECONDS: Final = 0.001
MAX_UPLOADS: Final = 4
MAX_UNCOMMITTED_BYTES: Final = 64 << 20
UPLOAD_TIMEOUT_SECONDS: Final = 30.0
"""After this long the broker surrenders its lease, because another may be able to reach the store."""


class _Flush:
    """Everything that was appended to some partitions since their last flush."""

    def __init__(self, partitions: Iterable[LedPartition]) -> None:
        self.ends: dict[LedPartition, int] = {}
        runs: list[Run] = []
        parts: list[bytes] = []
        for partition in partitions:
            for run, data in partition.take_appended():
                runs.append(run)
                parts.append(data)
                self.ends[partition] = run.end_offset
        self.directory = encode_directory(runs)
        self.payload = b"".join(parts)
        self.size_bytes = len(self.payload)


class Committer:
    """Flushes the partitions of one lease. Its tasks fail if the lease is lost or the cache cannot be read."""

    def __init__(self, writer: LeaseWriter, store: ObjectStore, tasks: Tasks, offload: Offload) -> None:
        self.uncommitted_bytes = 0
        self._writer = writer
        self._store = store
        self._tasks = tasks
        self._offload = offload
        self._loop = asyncio.get_running_loop()
        self._dirty: dict[LedPartition, int] = {}
        """The bytes of each partition that are in no flush yet, longest waiting first."""
        self._dirty_bytes = 0
        self._urgent: dict[LedPartition, None] = {}
        self._uploading: Counter[LedPartition] = Counter()
        self._commit_queue: deque[asyncio.Event] = deque()
        """One event per uncommitted object, which is set when it is the oldest."""
        self._inline_wanted = asyncio.Event()
        self._upload_wanted = asyncio.Event()
        self._linger: asyncio.TimerHandle | None = None
        self._has_lingered = False
        self._budget_bytes = float(INLINE_BYTES_PER_SECOND)
        self._budget_time = self._loop.time()
        self._is_held = False
        self._backpressure: Ticket | None = None
        tasks.spawn(self._flush_inline())
        tasks.spawn(self._start_uploads())

    def add(self, partition: LedPartition, size_bytes: int, is_urgent: bool) -> None:
        """Schedule appended bytes. Urgent ones, which coordinators wait for, go inline before all others."""
        self._dirty[partition] = self._dirty.get(partition, 0) + size_bytes
        self._dirty_bytes += size_bytes
        self.uncommitted_bytes += size_bytes
        if is_urgent:
            self._urgent[partition] = None
        self._inline_wanted.set()
        if self._dirty_bytes >= IDLE_OBJECT_BYTES:
            self._upload_wanted.set()

    def forget(self, partition: LedPartition) -> None:
        """Drop the unflushed bytes of a deleted partition."""
        if partition in self._dirty:
            self._release(self._remove_dirty(partition))

    def backpressure(self) -> Ticket | None:
        """See `SharedLog.backpressure`."""
        if self._backpressure is None and self._is_full():
            self._backpressure = new_ticket(self._offload)
        return self._backpressure

    def hold_producers(self, is_held: bool) -> None:
        """Apply backpressure however little is uncommitted, or stop doing so."""
        self._is_held = is_held
        self._release(0)

    def close(self) -> None:
        self._is_held = False
        self._stop_lingering()
        self._release(self.uncommitted_bytes)

    # ---- inline

    async def _flush_inline(self) -> None:
        while await self._inline_wanted.wait():
            await self._wait_for_burst()
            self._inline_wanted.clear()
            flush = self._take(self._choose_inline())
            if self._dirty and self._linger is None:
                self._linger = self._loop.call_later(LINGER_SECONDS, self._on_lingered)
            if flush.ends:
                self._budget_bytes -= flush.size_bytes
                await self._writer.append(flush.directory, None, flush.payload)
                self._complete(flush)

    async def _wait_for_burst(self) -> None:
        """Let a request for many partitions finish. Otherwise each of its time slices would get its own commit."""
        count = 0
        while len(self._dirty) >= count + BURST_PARTITIONS and self._dirty_bytes <= INLINE_BYTES and not self._urgent:
            count = len(self._dirty)
            await asyncio.sleep(BURST_SECONDS)

    def _choose_inline(self) -> list[LedPartition]:
        now = self._loop.time()
        earned_bytes = (now - self._budget_time) * INLINE_BYTES_PER_SECOND
        self._budget_bytes, self._budget_time = min(self._budget_bytes + earned_bytes, INLINE_BYTES_PER_SECOND), now
        free_bytes = min(self._budget_bytes, INLINE_BYTES)
        # The last of the budget is reserved for urgent flushes.
        fits_all = self._dirty_bytes <= min(free_bytes, self._budget_bytes - INLINE_BYTES)
        chosen = []
        for partition in self._dirty if fits_all else self._urgent:
            if partition not in self._uploading and self._dirty[partition] <= free_bytes:
                free_bytes -= self._dirty[partition]
                chosen.append(partition)
        return chosen

    # ---- objects

    async def _start_uploads(self) -> None:
        while await self._upload_wanted.wait():
            self._upload_wanted.clear()
            while self._is_upload_due():
                self._start_upload()

    def _is_upload_due(self) -> bool:
        is_full = self._dirty_bytes >= (OBJECT_BYTES if self._commit_queue else IDLE_OBJECT_BYTES)
        return (is_full or self._has_lingered) and len(self._commit_queue) < MAX_UPLOADS

    def _start_upload(self) -> None:
        chosen: list[LedPartition] = []
        total_bytes = 0
        for partition, size_bytes in self._dirty.items():
            if chosen and total_bytes + size_bytes > 2 * OBJECT_BYTES:
                break
            chosen.append(partition)
            total_bytes += size_bytes
        flush = self._take(chosen)
        self._uploading.update(chosen)
        self._commit_queue.append(asyncio.Event())
        self._commit_queue[0].set()
        self._tasks.spawn(self._flush_object(flush, self._commit_queue[-1]))

    async def _flush_object(self, flush: _Flush, may_commit: asyncio.Event) -> None:
        with self._writer.new_object() as key:
            await self._upload(key, flush.payload)
            flush.payload = b""
            await may_commit.wait()
            await self._writer.append(flush.directory, key, None)
        self._commit_queue.popleft()
        if self._commit_queue:
            self._commit_queue[0].set()
        self._uploading -= Counter(flush.ends.keys())
        self._inline_wanted.set()
        self._upload_wanted.set()
        self._complete(flush)

    async def _upload(self, key: str, payload: bytes) -> None:
        deadline = self._loop.time() + UPLOAD_TIMEOUT_SECONDS
        backoff = Backoff("an upload")
        while True:
            try:
                return await self._store.put(key, payload)
            except StoreError as error:
                if self._loop.time() >= deadline:
                    raise
                await backoff.wait(error)

    def _on_lingered(self) -> None:
        self._has_lingered = True
        self._upload_wanted.set()

    def _stop_lingering(self) -> None:
        if self._linger is not None:
            self._linger.cancel()
        self._linger, self._has_lingered = None, False

    # ---- accounting

    def _take(self, partitions: list[LedPartition]) -> _Flush:
        for partition in partitions:
            self._remove_dirty(partition)
        return _Flush(partitions)

    def _remove_dirty(self, partition: LedPartition) -> int:
        size_bytes = self._dirty.pop(partition)
        self._dirty_bytes -= size_bytes
        self._urgent.pop(partition, None)
        if not self._dirty:
            self._stop_lingering()
        return size_bytes

    def _complete(self, flush: _Flush) -> None:
        for partition, end_offset in flush.ends.items():
            partition.mark_committed(end_offset)
        self._release(flush.size_bytes)

    def _is_full(self) -> bool:
        return self._is_held or self.uncommitted_bytes > MAX_UNCOMMITTED_BYTES

    def _release(self, size_bytes: int) -> None:
        self.uncommitted_bytes -= size_bytes
        if self._backpressure is not None and not self._is_full():
            self._offload.call_soon(self._backpressure.settle)
            self._backpressure = None
