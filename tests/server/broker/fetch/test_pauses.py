"""Neither a slow disk nor a crowd of waiting fetches keeps the event loop from other clients."""

import asyncio
import threading
from contextlib import asynccontextmanager
from functools import partial

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.model import IsolationLevel
from ottla.server.broker.fetch.passes import MAX_LOADS
from ottla.server.broker.fetch.plan import FetchPlan
from ottla.server.broker.fetch.reader import WAKES_PER_STEP
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.broker.runtime.time_slices import SLICE_SECONDS
from ottla.server.broker.runtime.waiting import wait_for
from ottla.server.server import Server
from ottla.server.storage_interface import Pending
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.broker.harness import TOPIC, append, batch, broker_with_topic, entry
from tests.support.polling import until

SEEK_SECONDS = 0.008
SIZE = len(batch(b"one"))


class SlowFile:
    def __init__(self, file, disk, path):
        self._file, self._disk, self._path = file, disk, path

    def __getattr__(self, name):
        return getattr(self._file, name)

    def is_resident(self, _position, _size_bytes):
        return self._disk.mode == "cannot tell" or self._path in self._disk.cached

    def pread(self, size_bytes, position):
        if threading.current_thread() is not threading.main_thread():
            self._disk.loads += 1
        elif self._path not in self._disk.cached:
            self._disk.seeks += 1
            self._disk.clock.advance(SEEK_SECONDS)
        if self._disk.mode != "evicts":
            self._disk.cached.add(self._path)
        return self._file.pread(size_bytes, position)


class SlowDisk(MemoryFileSystem):
    """Counts the event loop's `seeks` and other threads' `loads`."""

    def __init__(self, clock, mode):
        super().__init__(clock)
        self.clock, self.mode, self.cached, self.seeks, self.loads = clock, mode, set(), 0, 0

    def open(self, path, *, create=False):
        file = super().open(path, create=create)
        return SlowFile(file, self, path) if f"/{TOPIC}-" in path and path.endswith(".log") else file


@asynccontextmanager
async def on_slow_disk(mode):
    """Yield a broker with one record in each of 20 partitions, a fetch of them that had to pause, and the disk."""
    clock = ManualClock(START_WALL_MS)
    settings = {"log.dirs": "/data", "listeners": "PLAINTEXT://127.0.0.1:0", "ottla.flush.policy": "os"}
    server = Server(BrokerConfig.from_properties(settings), clock=clock, filesystem=(disk := SlowDisk(clock, mode)))
    await server.start()
    try:
        server.broker.metadata.create_topics([TopicSpec(TOPIC, 20, 1)])
        for number in range(20):
            append(server, b"one", partition=number)
        first = server.broker.fetches.begin(FetchPlan([entry(0, partition=n) for n in range(20)], 0, 1, 1 << 20))
        assert not server.broker.fetches.read_quickly(first)
        yield server.broker, server.broker.fetches.fetch_in_steps(first, pytest.fail), disk
    finally:
        await server.stop()


@pytest.mark.parametrize(("mode", "seeks", "loads"), [("caches", 1, 19), ("evicts", 2 * 20, 19 * MAX_LOADS)])
def test_after_a_slow_read_threads_load_the_other_partitions(mode, seeks, loads):
    async def main():
        async with on_slow_disk(mode) as (broker, steps, disk):
            reads = await run_steps(broker.time_slices, steps)
            assert [read.size_bytes for read in reads] == [SIZE] * 20
            assert (disk.seeks, disk.loads) == (seeks, loads)

    asyncio.run(main())


def test_a_fetch_from_a_disk_that_cannot_tell_what_is_cached_pauses_after_each_time_slice():
    async def main():
        async with on_slow_disk("cannot tell") as (_, steps, disk):
            assert [disk.seeks for _ in steps] == list(range(2, 20, 2))
            assert (disk.seeks, disk.loads) == (20, 0)

    asyncio.run(main())


class PagedFile(SlowFile):
    def _pages(self, position, size_bytes):
        return {(self._path, page) for page in range(position // 4096, (position + size_bytes - 1) // 4096 + 1)}

    def is_resident(self, position, size_bytes):
        return self._pages(position, size_bytes) <= self._disk.cached

    def pread(self, size_bytes, position):
        data = self._file.pread(size_bytes, position)
        if threading.current_thread() is threading.main_thread() and not self.is_resident(position, len(data)):
            self._disk.seeks += 1
        self._disk.cached |= self._pages(position, len(data))
        return data


class PagedDisk(SlowDisk):
    """Caches pages instead of whole files, and indexes too."""

    def open(self, path, *, create=False):
        file = MemoryFileSystem.open(self, path, create=create)
        return PagedFile(file, self, path) if f"/{TOPIC}-" in path else file


def test_the_first_read_of_an_old_segment_has_its_indexes_and_then_its_records_loaded_by_threads():
    async def main():
        clock = ManualClock(START_WALL_MS)
        settings = {"log.dirs": "/data", "listeners": "PLAINTEXT://127.0.0.1:0", "ottla.flush.policy": "os"}
        config, disk = BrokerConfig.from_properties(settings | {"log.segment.bytes": "1048576"}), PagedDisk(clock, "")
        server = Server(config, clock=clock, filesystem=disk)
        await server.start()
        server.broker.metadata.create_topics([TopicSpec(TOPIC, 1, 1)])
        for _ in range(150):
            append(server, bytes(10_000))
        await server.stop()

        server = Server(config, clock=clock, filesystem=disk)
        await server.start()
        try:
            partition = server.broker.partition(TOPIC, 0)
            read = partial(partition.read, 50, 1, IsolationLevel.READ_UNCOMMITTED, at_least_one_batch=True)
            partition.offsets()  # opens the log
            disk.cached, disk.seeks = set(), 0
            for _ in range(MAX_LOADS):
                with pytest.raises(Pending) as pending:
                    read(defers_cold=True)
                await run_steps(server.broker.time_slices, wait_for(pending.value.ticket))
            assert read().size_bytes == len(batch(bytes(10_000)))
            assert disk.seeks == 0
        finally:
            await server.stop()

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 100])
def test_thousands_of_waiting_fetches_complete_over_several_time_slices(partitions):
    async def main():
        async with broker_with_topic(partitions=partitions) as running:
            sizes = []

            def reply(reads):
                sizes.append(reads[0].size_bytes)
                running.broker.clock.advance(SLICE_SECONDS / 100)

            for number in range(2_000):
                plan = FetchPlan([entry(0, partition=number % partitions)], 60_000, 1, 1 << 20)
                running.broker.fetches.fetch(plan, reply)
            for number in range(partitions):
                append(running, b"one", partition=number)
            assert 0 < len(sizes) <= 2 * WAKES_PER_STEP
            await until(lambda: len(sizes) == 2_000)
            assert set(sizes) == {SIZE}

    asyncio.run(main())
