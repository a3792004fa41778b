"""A full disk: acknowledged records stay, consumers continue, and producers resume once there is space."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla.common.protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.errors import KafkaStorageError
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.server import Server
from tests.server.storage.disks import FaultyDisk
from tests.support.batches import batch
from tests.support.small_disk import SmallDisk
from tests.support.wire import ACKS_ALL, WireBroker, broker_at

pytestmark = pytest.mark.slow

FULL = KafkaStorageError.code
NEEDS_SPACE = {"append", "create", "write", "make_directory"}
POLICIES = ["fsync", "os"]
DISK_BLOCKS = 50 * 256
MANY_TOPICS = 1_000
SMALL_TOPICS = 150
"""More deletions than fit into a block that is not full yet."""
ACKS = [ACKS_ALL, 1]


@asynccontextmanager
async def broker_on(
    disk: FaultyDisk | SmallDisk, directory: Path, policy: str, **settings: str
) -> AsyncIterator[tuple[Server, WireBroker]]:
    properties = {"log.dirs": str(directory), "listeners": "PLAINTEXT://127.0.0.1:0", "ottla.flush.policy": policy}
    properties |= {key.replace("_", "."): value for key, value in settings.items()}
    server = Server(BrokerConfig.from_properties(properties), filesystem=disk)
    await server.start()
    try:
        async with broker_at(server.address) as broker:
            yield server, broker
    finally:
        await server.stop()


@pytest.mark.parametrize("acks", ACKS)
@pytest.mark.parametrize("policy", POLICIES)
def test_a_full_disk_stores_exactly_the_acknowledged_records(tmp_path: Path, policy: str, acks: int) -> None:
    """redpanda-data/redpanda#4803 "Reject writes as needed to avoid full disks", #24492 "return an error to clients
    stating disk full condition", KAFKA-10778 "Fence appends after write failure": an end of the process, half of a
    batch served, or silence. A client tries again after KAFKA_STORAGE_ERROR; after any other error it may not."""
    disk = FaultyDisk()

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, policy) as (_, broker):
            await broker.create("t")
            told: list[tuple[int, bytes]] = []
            for number in range(60):
                if number % 20 == 10:
                    disk.fill(*NEEDS_SPACE)
                elif number % 20 == 0:
                    disk.heal()
                one = batch(b"%d" % number, os.urandom(1000), producer=(7, 0, 2 * len(told)))
                row = await broker.produce("t", one, acks=acks)
                if row.error_code == 0:
                    told.append((row.base_offset, b"%d" % number))
                else:
                    assert (row.error_code, row.base_offset) == (FULL, -1)
                    assert number % 20 >= 10
            disk.heal()
            assert len(told) == 30
            end = await broker.append("t", b"once this is on the disk, so is what came before")
            assert [row for row in await broker.read_all("t") if row[0] % 2 == 0 and row[0] < end] == told

    asyncio.run(scenario())


@pytest.mark.parametrize("policy", POLICIES)
def test_appends_resume_once_a_full_disk_has_space(tmp_path: Path, policy: str) -> None:
    """redpanda-data/redpanda#4803, getsentry/self-hosted#3133: nothing could be deleted any more. Records are let go
    without writing anything, and the log goes on once there is room."""
    disk = FaultyDisk()

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, policy) as (_, broker):
            await broker.create("t")
            for number in range(6):
                await broker.append("t", b"%d" % number)
            disk.fill(*NEEDS_SPACE)
            assert (await broker.produce("t", batch(b"no"))).error_code == FULL
            assert await broker.delete_records("t", 4) == (FULL, -1), "in effect, but a crash would undo it"
            assert await broker.bounds("t") == (4, 6)
            assert await broker.read_all("t", start=4) == [(4, b"4"), (5, b"5")]
            disk.heal()
            assert await broker.append("t", b"6") == 6
        async with broker_on(disk, tmp_path, policy) as (_, broker):
            assert await broker.bounds("t") == (4, 7)

    asyncio.run(scenario())


def test_topics_can_be_created_and_deleted_once_a_full_disk_has_space(tmp_path: Path) -> None:
    """redpanda-data/redpanda#24492: what could not be written did not happen, and may be asked for again."""
    disk = FaultyDisk()

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, "fsync") as (server, broker):
            await broker.create("t")
            disk.fill(*NEEDS_SPACE)
            with pytest.raises(KafkaStorageError):
                server.broker.metadata.create_topics([TopicSpec("u", 1, 1)])
            assert server.broker.find_topic("u") is None
            disk.heal()
            await broker.create("u")
            assert await broker.append("u", b"1") == 0

    asyncio.run(scenario())


@pytest.mark.parametrize("policy", POLICIES)
def test_a_broker_on_a_full_disk_shuts_down_without_losing_records(
    tmp_path: Path, policy: str, caplog: pytest.LogCaptureFixture
) -> None:
    """ozangunalp/kafka-native#151, KAFKA-10778: it ended in a stack trace, and did not start again. The next start
    checks the logs, as nothing says that they are whole, and finds everything."""
    disk = FaultyDisk()

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, policy) as (_, broker):
            await broker.create("t")
            await broker.append("t", b"0", b"1")
            disk.fill(*NEEDS_SPACE)
        assert not (tmp_path / ".kafka_cleanshutdown").exists()
        disk.heal()
        async with broker_on(disk, tmp_path, policy) as (_, broker):
            assert await broker.read_all("t") == [(0, b"0"), (1, b"1")]
            assert await broker.append("t", b"2") == 2

    asyncio.run(scenario())
    assert "the next startup recovers the logs" in caplog.text


def test_a_checkpoint_that_fails_on_a_full_disk_leaves_the_log_online(tmp_path: Path) -> None:
    """KAFKA-10778, strimzi/strimzi-kafka-operator#7484: a checkpoint that finds no room is no record that is lost. It
    is written with a later flush, or learnt again from the log after a crash."""
    disk = FaultyDisk()

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, "fsync") as (_, broker):
            await broker.create("t")
            disk.fill(*NEEDS_SPACE, path="leader-epoch-checkpoint")
            assert await broker.append("t", b"0") == 0, "the first append begins an epoch"
            assert not (tmp_path / "t-0" / "leader-epoch-checkpoint").exists()
            disk.heal()
            assert await broker.append("t", b"1") == 1
            assert (tmp_path / "t-0" / "leader-epoch-checkpoint").read_text().splitlines()[1:] == ["1", "0 0"]

    asyncio.run(scenario())


async def delete_topics(broker: WireBroker, *names: str) -> list[int]:
    """Delete topics one by one; returns the error codes."""
    codes = []
    for name in names:
        response = await broker.request(DeleteTopicsRequest(topics=[DeleteTopicState(name=name)], timeout_ms=1000), 6)
        codes += [row.error_code for row in response.responses]
    return codes


async def usable_bytes(broker: WireBroker) -> int:
    response = await broker.request(DescribeLogDirsRequest(topics=[]), 4)
    return int(response.results[0].usable_bytes)


async def produce_until_full(broker: WireBroker, topic: str, acks: int) -> list[tuple[int, bytes]]:
    """Return offsets and values of what was acknowledged."""
    told: list[tuple[int, bytes]] = []
    while True:
        value = os.urandom(20_000 + 7 * len(told))
        row = await broker.produce(topic, batch(value), acks=acks)
        if row.error_code:
            assert (row.error_code, row.base_offset) == (FULL, -1)
            return told
        told.append((row.base_offset, value))


@pytest.mark.parametrize(("policy", "acks"), [("fsync", ACKS_ALL), ("os", 1)])
def test_a_disk_is_filled_to_the_last_block_and_freed_by_deleting_topics(
    tmp_path: Path, policy: str, acks: int
) -> None:
    """redpanda-data/redpanda#4803, #24492, ozangunalp/kafka-native#151, getsentry/self-hosted#3133: on a volume of 50
    MB. Deleting is what people do then, and needs a few bytes itself, for which the metadata log keeps a reserve; what
    would take room instead is refused, so that the reserve stays."""
    disk = SmallDisk(DISK_BLOCKS)
    small = [f"small-{number}" for number in range(SMALL_TOPICS)]

    async def scenario() -> None:
        async with broker_on(disk, tmp_path, policy, log_segment_delete_delay_ms="0") as (_, broker):
            for name in ("kept", "large", *small):
                await broker.create(name)
            before = await usable_bytes(broker)
            told = [await broker.append("kept", b"%d" % number) for number in range(10)]
            assert len(await produce_until_full(broker, "large", acks)) > 1000
            assert await usable_bytes(broker) < before // 7, "who watches this is warned"
            ballast = str(tmp_path / "ballast")
            disk.take(ballast, disk.space_for(ballast))  # another program takes the reserve
            with pytest.raises(AssertionError, match="The disk is full"):
                for number in range(MANY_TOPICS):
                    await broker.create(f"more-{number}")
            assert await delete_topics(broker, *small) == [0] * SMALL_TOPICS
            assert [offset for offset, _ in await broker.read_all("kept")] == told
            assert await delete_topics(broker, "large") == [0]
            while disk.free_blocks < DISK_BLOCKS // 2:  # a thread removes the files
                await asyncio.sleep(0)
            await broker.create("new")
            assert await broker.append("new", b"goes on") == 0
            assert await broker.append("kept", b"goes on") == len(told)
        async with broker_on(disk, tmp_path, policy) as (server, broker):
            topics = {topic.name for topic in server.broker.image.topics()}
            assert {name for name in topics if not name.startswith("more-")} == {"kept", "new"}
            assert len(await broker.read_all("kept")) == len(told) + 1
            assert await broker.append("more-0", b"its log is made when there is room") == 0

    asyncio.run(scenario())


def test_a_broker_starts_on_a_disk_without_a_free_block(tmp_path):
    disk = SmallDisk(DISK_BLOCKS)

    async def scenario():
        async with broker_on(disk, tmp_path, "fsync") as (_, broker):
            await broker.create("t")
            await broker.append("t", b"0")
        (tmp_path / ".kafka_cleanshutdown").unlink()  # as after a crash, removing it frees nothing
        disk.take(str(tmp_path / "ballast"), disk.space_for(str(tmp_path / "ballast")))
        async with broker_on(disk, tmp_path, "fsync") as (_, broker):
            assert await broker.read_all("t") == [(0, b"0")]
            assert await delete_topics(broker, "t") == [0]

    asyncio.run(scenario())


def test_a_trim_is_stored_on_a_disk_without_a_free_block(tmp_path):
    disk = SmallDisk(DISK_BLOCKS)

    async def scenario():
        async with broker_on(disk, tmp_path, "fsync") as (_, broker):
            await broker.create("t")
            for offset in range(3):
                await broker.append("t", b"%d" % offset)
            for offset in (1, 2):
                ballast = str(tmp_path / "ballast")
                disk.take(ballast, disk.space_for(ballast))
                assert await broker.delete_records("t", offset) == (0, offset)
                assert (tmp_path / "log-start-offset-checkpoint").read_text() == f"0\n1\nt 0 {offset}\n"
                assert disk.free_blocks <= 1, "the reserve is set aside again"

    asyncio.run(scenario())


def test_a_disk_without_the_metadata_has_a_reserve_for_trims_too(tmp_path):
    class FullDataDisk(SmallDisk):
        """The metadata is on another disk."""

        def take(self, path, size_bytes):
            super().take(path, 0 if path.startswith(str(tmp_path / "metadata")) else size_bytes)

    disk, ballast = FullDataDisk(DISK_BLOCKS), str(tmp_path / "ballast")

    async def scenario():
        async with broker_on(disk, tmp_path / "a", "fsync", metadata_log_dir=str(tmp_path / "metadata")) as (_, broker):
            await broker.create("t")
            await broker.append("t", b"0")
            disk.take(ballast, disk.space_for(ballast))
            assert await broker.delete_records("t", 1) == (0, 1)

    asyncio.run(scenario())


def test_a_borrowed_reserve_that_others_have_taken_is_set_aside_again(tmp_path):
    ballast = str(tmp_path / "ballast")

    class ContendedDisk(SmallDisk):
        is_contended = False

        def replace(self, path, data, *, durable=True):
            super().replace(path, data, durable=durable)
            if self.is_contended:  # producers write during the fsync
                self.take(ballast, self.space_for(ballast))

    disk = ContendedDisk(DISK_BLOCKS)

    async def scenario():
        async with broker_on(disk, tmp_path, "fsync") as (_, broker):
            await broker.create("t")
            for offset in range(2):
                await broker.append("t", b"%d" % offset)
            disk.take(ballast, disk.space_for(ballast))
            disk.is_contended = True
            assert await broker.delete_records("t", 1) == (0, 1)
            assert not (tmp_path / ".ottla-reserve").exists()

            disk.is_contended = False
            disk.remove(ballast)
            assert await broker.delete_records("t", 2) == (0, 2)
            assert (tmp_path / ".ottla-reserve").exists()

    asyncio.run(scenario())


def test_the_first_group_on_a_full_disk_gives_only_the_cause(tmp_path, caplog):
    disk = FaultyDisk()

    async def scenario():
        async with broker_on(disk, tmp_path, "fsync", offsets_topic_num_partitions="2") as (server, client):
            disk.fill(*NEEDS_SPACE, path="__consumer_offsets")
            await client.request(FindCoordinatorRequest(key="readers"), 3)
            return server.readiness_problems()

    outages = asyncio.run(scenario())
    assert any("cannot be created" in outage for outage in outages)
    assert len(set(outages)) == len(outages)
    assert not [outage for outage in outages if "No space left on device" not in outage or "repair" in outage]
    assert [record.message for record in caplog.records if record.exc_info] == []


def test_a_failed_deletion_is_logged_once_without_a_traceback(tmp_path, caplog):
    disk = FaultyDisk()

    async def scenario():
        async with broker_on(disk, tmp_path, "fsync") as (_, client):
            await client.create("old")
            await client.append("old", b"record")
            disk.fill("rename", path="old-0")
            assert await delete_topics(client, "old") == [0]

    asyncio.run(scenario())
    assert len([message for message in caplog.messages if "old-0" in message and "No space" in message]) == 1
    assert [record.message for record in caplog.records if record.exc_info] == []
