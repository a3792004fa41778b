"""A bounded disk cache of the blocks of sealed segments, evicting the least recently used."""

import asyncio
import errno
import logging
import os
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from ottla.common.clock import Clock
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.system.system import retain_freed_memory
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.segments import BLOCK_BYTES, download_block, read_exactly
from ottla.server.cluster.data.tasks import Tasks, new_ticket
from ottla.server.cluster.errors import ClusterError, CorruptData
from ottla.server.cluster.store.interface import Store
from ottla.server.storage.remote import SealedSegment
from ottla.server.storage_interface import Offload, Pending, Ticket

MAX_DOWNLOADS: Final = 12
READ_AHEAD_BLOCKS: Final = 8
"""Also the number of running downloads at which reading ahead pauses, so that it delays no other read."""
READ_AHEAD_BYTES: Final = READ_AHEAD_BLOCKS * BLOCK_BYTES
UNREAD_SECONDS: Final = 30
"""After this long, the consumer for which a block was read ahead is assumed to be gone."""
CORRUPTION_SECONDS: Final = 3600
"""How long a corrupt block is reported after the last attempt to read it. It may have been deleted since."""
FAILURE_SECONDS: Final = 60
"""The same for any other failure. A consumer that still needs the block asks again sooner."""
MAX_FAILED_BLOCKS: Final = 100
MAX_BLOCKS: Final = 20_000
"""Bounds the memory and inodes that the blocks of tiny segments take."""

type _BlockKey = tuple[str, int]

_log = logging.getLogger(__name__)


class BlockCache:
    """Objects never change, so blocks stay valid across leader changes."""

    def __init__(
        self, store: Store, directory: CacheDirectory, clock: Clock, offload: Offload, capacity_bytes: int
    ) -> None:
        self.capacity_bytes = capacity_bytes
        self.size_bytes = 0
        self._store = store
        self._directory = directory
        self._clock = clock
        self._offload = offload
        self._tasks = Tasks(lambda error: _log.error("a download failed unexpectedly", exc_info=error))
        self._blocks: OrderedDict[_BlockKey, tuple[str, int]] = OrderedDict()
        """The path and size of each block."""
        self._downloads: dict[_BlockKey, Ticket] = {}
        self._free_slot: Ticket | None = None
        self._unread: OrderedDict[_BlockKey, tuple[float, int]] = OrderedDict()
        """The request time and size of blocks that were read ahead, oldest first."""
        self._unread_bytes = 0
        self._failures: OrderedDict[_BlockKey, tuple[float, Problem]] = OrderedDict()
        """The blocks that could not be downloaded, each with the time until which it is reported."""
        # Let downloads reuse the buffers of earlier ones. Each of glibc's heaps can then keep that much freed memory.
        retain_freed_memory(READ_AHEAD_BYTES)

    def read(self, partition: TopicPartition, sealed: SealedSegment, position: int, size_bytes: int) -> bytes:
        """Return part of a segment's object. Raises `Pending` after starting the downloads, or `OSError`."""
        end = position + size_bytes
        numbers = range(position // BLOCK_BYTES, (end - 1) // BLOCK_BYTES + 1) if size_bytes > 0 else range(0)
        tickets = [ticket for number in numbers if (ticket := self._request(partition, sealed, number)) is not None]
        if tickets:
            raise Pending(tickets[0])
        parts = []
        for number in numbers:
            key, start = (sealed.object_key, number), max(position - number * BLOCK_BYTES, 0)
            path, block_bytes = self._blocks[key]
            try:
                parts.append(read_exactly(path, start, min(end - number * BLOCK_BYTES, block_bytes) - start))
            except OSError as error:
                self._evict(key)  # the next read downloads it again
                if error.errno not in (errno.ENOENT, errno.EIO):  # such as a lack of descriptors
                    raise
                _log.warning("a cached block of %s is incomplete, and will be loaded again: %s", partition, error)
                return self.read(partition, sealed, position, size_bytes)
        return b"".join(parts)

    def read_ahead(
        self,
        partition: TopicPartition,
        sealed: SealedSegment,
        number: int,
        upcoming: Iterable[tuple[SealedSegment, int]],
    ) -> None:
        """Start downloading what follows a block that was just read.

        That is one block at first, and more once the consumer has reached a block that was read ahead. Unread blocks
        take at most a quarter of the cache, or many consumers would evict each other's. Nothing is read ahead that
        would have to queue for a slow link, because other consumers would wait behind it.
        """
        now = self._clock.monotonic()
        is_sequential = self._forget_unread((sealed.object_key, number))
        while self._unread and next(iter(self._unread.values()))[0] < now - UNREAD_SECONDS:
            self._forget_unread(next(iter(self._unread)))
        for segment, block in islice(upcoming, READ_AHEAD_BLOCKS if is_sequential else 1):
            key, size_bytes = (segment.object_key, block), min(segment.object_bytes, BLOCK_BYTES)
            if len(self._downloads) >= READ_AHEAD_BLOCKS or self._unread_bytes + size_bytes > self.capacity_bytes // 4:
                return
            if len(self._downloads) * size_bytes > self._store.downloads.window_bytes:
                return
            if key not in self._unread and self._request(partition, segment, block) is not None:
                self._unread[key] = now, size_bytes
                self._unread_bytes += size_bytes

    def _forget_unread(self, key: _BlockKey) -> bool:
        _, size_bytes = self._unread.pop(key, (0, 0))
        self._unread_bytes -= size_bytes
        return size_bytes > 0

    def problems(self) -> Iterable[Problem]:
        now = self._clock.monotonic()
        return dict.fromkeys(problem for reported_until, problem in self._failures.values() if now < reported_until)

    async def close(self) -> None:
        self._tasks.cancel()
        await self._tasks.wait()

    def _request(self, partition: TopicPartition, sealed: SealedSegment, number: int) -> Ticket | None:
        key = sealed.object_key, number
        if key in self._blocks:
            self._blocks.move_to_end(key)
            return None
        if key not in self._downloads:
            if len(self._downloads) >= MAX_DOWNLOADS:  # a queue could evict blocks before anyone has read them
                self._free_slot = self._free_slot or new_ticket(self._offload)
                return self._free_slot
            self._downloads[key] = new_ticket(self._offload)
            self._tasks.spawn(self._download(partition, sealed, number))
        return self._downloads[key]

    async def _download(self, partition: TopicPartition, sealed: SealedSegment, number: int) -> None:
        key, path = (sealed.object_key, number), self._directory.new_path("block")
        failure = None
        try:
            block = await download_block(self._store, sealed, number)
            await asyncio.to_thread(Path(path).write_bytes, block)
        except (ClusterError, OSError) as error:
            with suppress(OSError):
                os.remove(path)
            failure = KafkaStorageError(str(error))
            self._note_failure(partition, key, error)
        else:
            self._failures.pop(key, None)
            self._blocks[key] = path, len(block)
            self.size_bytes += len(block)
            while self.size_bytes > self.capacity_bytes or len(self._blocks) > MAX_BLOCKS:
                self._evict(next(iter(self._blocks)))
        if self._free_slot is not None:
            self._offload.call_soon(self._free_slot.settle)
            self._free_slot = None
        self._downloads.pop(key).settle(failure)

    def _note_failure(self, partition: TopicPartition, key: _BlockKey, error: Exception) -> None:
        """This is no outage: the rest is served, and the monitor finds out whether the store as a whole is failing."""
        now, message = self._clock.monotonic(), f"cannot read old records of {partition}: {error}"
        if isinstance(error, CorruptData):
            problem = Problem(ProblemKind.CORRUPTION, key[0], f"{message}; run `ottla cluster check`")
            reported_until = now + CORRUPTION_SECONDS
        else:
            problem, reported_until = Problem(ProblemKind.READ, partition, message), now + FAILURE_SECONDS
        if problem not in self.problems():  # consumers retry at once
            _log.error("%s", message)
        self._failures[key] = reported_until, problem
        if len(self._failures) > MAX_FAILED_BLOCKS:
            self._failures.popitem(last=False)

    def _evict(self, key: _BlockKey) -> None:
        path, size_bytes = self._blocks.pop(key)
        self.size_bytes -= size_bytes
        with suppress(OSError):
            os.remove(path)
