"""The reserve of a nearly full disk: who is refused, who may use it, and when writes resume."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.system.system import preallocate
from ottla.errors import KafkaStorageError
from ottla.server.server import Server
from ottla.server.storage.disk_reserve import RESERVE_BYTES, DiskReserve
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.small_disk import BLOCK_BYTES, SmallDisk
from tests.support.wire import broker_at

MIB = 1 << 20
DISK_BYTES = 16 * MIB
RESERVE = DISK_BYTES // 8
REQUIRED = {"ottla.required.groups": "billing"}
SETTINGS = {"listeners": "PLAINTEXT://127.0.0.1:0", "ottla.flush.policy": "os", "log.segment.delete.delay.ms": "0"}


class Scene:
    def __init__(self, directory, disk):
        self.directory, self.disk = directory, disk

    @asynccontextmanager
    async def running(self, settings=None):
        properties = SETTINGS | {"log.dirs": str(self.directory)} | (settings or {})
        self.server = Server(BrokerConfig.from_properties(properties), filesystem=self.disk)
        await self.server.start()
        try:
            async with broker_at(self.server.address) as self.client:
                yield self.client
        finally:
            await self.server.stop()

    @property
    def free_bytes(self):
        return self.disk.free_blocks * BLOCK_BYTES

    def leave_free(self, size_bytes):
        """Act as another program on the volume."""
        ballast = str(self.directory / "ballast")
        self.disk.take(ballast, self.disk.space_for(ballast) - size_bytes)

    async def accepts(self, topic, size_bytes=50_000):
        row = await self.client.produce(topic, batch(bytes(size_bytes)))
        assert row.error_code in (0, KafkaStorageError.code)
        return not row.error_code

    async def fill(self, topic):
        while await self.accepts(topic):
            pass

    def problems(self):
        return self.server.broker.health.problems()


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path, SmallDisk(DISK_BYTES // BLOCK_BYTES))


@pytest.mark.parametrize("configs", [REQUIRED, {}], ids=["required", "plain"])
def test_the_topic_that_fills_the_disk_stops_at_the_reserve_also_after_a_restart(scene, configs):
    async def scenario():
        async with scene.running() as client:
            await client.create("orders", configs=configs)
            await client.create("outputs", configs=REQUIRED)
            await scene.fill("orders")
            assert RESERVE - 10_000 <= scene.free_bytes < RESERVE + 60_000
            (problem,) = scene.problems()
            assert (problem.kind, problem.topic, problem.is_outage) == ("disk-space", "orders", False)
            assert ("'billing'" in problem.message) == bool(configs)
            assert await scene.accepts("outputs")
        async with scene.running():
            assert [await scene.accepts("orders", 100_000), await scene.accepts("outputs")] == [False, True]

    asyncio.run(scenario())


def test_busy_topics_leave_room_for_a_small_one_and_for_the_broker_itself(scene):
    async def scenario():
        async with scene.running() as client:
            topics = [f"busy-{number}" for number in range(10)]
            for topic in (*topics, "letters"):
                await client.create(topic)
            scene.leave_free(RESERVE)
            for topic in topics[:2]:
                await scene.fill(topic)
            assert await scene.accepts("letters")
            for topic in topics[2:]:
                await scene.fill(topic)
            assert scene.free_bytes > RESERVE // 4 - 30_000
            assert not scene.server.readiness_problems()

            scene.leave_free(4 * RESERVE)
            assert await scene.accepts("busy-0")
            await until(lambda: not scene.problems(), "the end of all problems")

    asyncio.run(scenario())


def test_a_topic_whose_records_are_deleted_can_go_on_writing_into_the_reserve(scene):
    async def scenario():
        async with scene.running({"log.retention.check.interval.ms": "50", "log.initial.task.delay.ms": "0"}) as client:
            await client.create("outputs", configs={"retention.bytes": "0"})
            scene.leave_free(RESERVE - 100_000)
            for _ in range(2 * RESERVE // 200_000):
                if not await scene.accepts("outputs", 200_000):
                    await until(lambda: not scene.problems(), "the end of the refusal")

    asyncio.run(scenario())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can allocate blocks beyond the end of a file")
@pytest.mark.parametrize("position", [0, -1], ids=["rolled", "active"])
def test_blocks_beyond_the_end_of_a_segment_are_released_before_a_record_is_refused(tmp_path, position):
    """XFS allocates such blocks by itself for a growing file."""

    class RealBlocks(SmallDisk):
        def volume_bytes(self, path):
            return DISK_BYTES, DISK_BYTES - sum(file.stat().st_blocks * 512 for file in tmp_path.glob("orders-0/*.log"))

    scene = Scene(tmp_path, RealBlocks(DISK_BYTES))

    async def scenario():
        async with scene.running() as client:
            await client.create("orders", configs={"segment.bytes": str(MIB)})
            await client.create("letters")
            assert all([await scene.accepts("orders", 600_000) for _ in range(2)])
            segment = sorted(tmp_path.glob("orders-0/*.log"))[position]
            before = segment.read_bytes(), segment.stat().st_mtime_ns
            for _ in range(2):  # XFS allocates them again at the next append
                with segment.open("r+b") as file:
                    preallocate(file.fileno(), DISK_BYTES - MIB)
                os.utime(segment, ns=(before[1], before[1]))
                assert await scene.accepts("letters", MIB - 1000)
            assert (segment.read_bytes(), segment.stat().st_mtime_ns) == before

    asyncio.run(scenario())


def test_a_large_disk_has_no_larger_reserve(tmp_path):
    scene = Scene(tmp_path, SmallDisk((1 << 40) // BLOCK_BYTES))
    scene.leave_free(RESERVE_BYTES + 4 * MIB)

    async def scenario():
        async with scene.running() as client:
            await client.create("t")
            assert all([await scene.accepts("t") for _ in range(40)])
            assert not scene.problems()

    asyncio.run(scenario())


def test_only_the_log_directory_that_is_full_refuses_producers(tmp_path):
    class TwoVolumes(SmallDisk):
        def volume_bytes(self, path):
            return DISK_BYTES, BLOCK_BYTES if path.endswith("full") else DISK_BYTES

    scene = Scene(tmp_path, TwoVolumes(DISK_BYTES))

    async def scenario():
        async with scene.running({"log.dirs": f"{tmp_path / 'empty'},{tmp_path / 'full'}"}) as client:
            for topic in "ab":
                await client.create(topic)
            is_accepted = {topic: await scene.accepts(topic) for topic in "ab"}
            assert is_accepted == {topic: not (tmp_path / "full" / f"{topic}-0").exists() for topic in "ab"}
            assert set(is_accepted.values()) == {True, False}

    asyncio.run(scenario())


class SecondVolumeIsSmall(SmallDisk):
    """Only the log directory `small` can run short of space."""

    small_free_bytes = DISK_BYTES

    def volume_bytes(self, path):
        return (DISK_BYTES, self.small_free_bytes) if path.endswith("small") else (1 << 40, 1 << 40)


@pytest.mark.parametrize("large_partition_in", ["large", "small"])
def test_a_topic_has_filled_a_disk_only_by_its_partitions_on_that_disk(tmp_path, large_partition_in):
    scene = Scene(tmp_path, SecondVolumeIsSmall(1 << 30))

    def partition_in(directory):
        (path,) = (tmp_path / directory).glob("t-*")
        return int(path.name.removeprefix("t-"))

    async def scenario():
        async with scene.running({"log.dirs": f"{tmp_path / 'large'},{tmp_path / 'small'}"}) as client:
            await client.create("t", partitions=2)
            for number in range(2):
                await client.append("t", b"first", partition=number)
            for _ in range(9):  # more than half of the small disk
                await client.append("t", bytes(1_000_000), partition=partition_in(large_partition_in))
            scene.disk.small_free_bytes = RESERVE

            row = await client.produce("t", batch(bytes(DISK_BYTES // 32)), partition=partition_in("small"))
            assert row.error_code == (KafkaStorageError.code if large_partition_in == "small" else 0)

    asyncio.run(scenario())


def test_space_that_another_program_takes_after_a_look_is_noticed_before_the_reserve_is_used_up(scene, monkeypatch):
    """The regular looks are ignored, so only the appends' own looks can notice it."""
    monkeypatch.setattr(DiskReserve, "note", lambda *_: None)

    async def scenario():
        async with scene.running() as client:
            await client.create("t")
            assert await scene.accepts("t")
            scene.leave_free(RESERVE)
            await scene.fill("t")
            assert scene.free_bytes > RESERVE // 2
            assert [problem.is_outage for problem in scene.problems()] == [False]

    asyncio.run(scenario())
