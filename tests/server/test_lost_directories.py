"""A log directory that is removed, replaced or unlocked under a running broker."""

import asyncio
import os
import shutil
from contextlib import asynccontextmanager

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import ProblemKind
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.server import Server, StartError
from ottla.server.storage import directory_watch
from ottla.server.storage.fs.files import LocalFileSystem
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.process import started
from tests.support.wire import broker_at


def replace(path, copy):
    old = path.rename(path.with_name("old"))
    shutil.copytree(old, path, copy_function=copy)


def replace_lock(path):
    (path / ".lock").unlink()
    (path / ".lock").touch()


def remove_visible_files(path):
    for one in path.glob("[!.]*"):
        shutil.rmtree(one) if one.is_dir() else one.unlink()


LOSSES = {
    "removed": shutil.rmtree,
    "renamed": lambda path: path.rename(path.with_name("old")),
    "replaced by a copy": lambda path: replace(path, shutil.copy2),
    "replaced by hard links": lambda path: replace(path, os.link),
    "replaced by a file": lambda path: (shutil.rmtree(path), path.touch()),
    "emptied except for hidden files": remove_visible_files,
    "lock removed": lambda path: (path / ".lock").unlink(),
    "lock replaced": replace_lock,
}


@pytest.fixture
def frequent_checks(monkeypatch):
    monkeypatch.setattr(directory_watch, "CHECK_SECONDS", 0.01)


@pytest.fixture
def no_checks(monkeypatch):
    monkeypatch.setattr(directory_watch, "CHECK_SECONDS", 1000)


async def settle(server):
    """Let the broker's threads finish, so that they change no file that the test is copying."""
    await server._engine.wait_until_idle()


@asynccontextmanager
async def serving(*directories, **settings):
    properties = {"log.dirs": ",".join(map(str, directories)), "listeners": "PLAINTEXT://127.0.0.1:0", **settings}
    server = Server(BrokerConfig.from_properties(properties))
    await server.start()
    await settle(server)
    try:
        async with broker_at(server.address) as broker:
            yield server, broker
    finally:
        await server.stop()


def files(path):
    return {one: one.is_file() and one.read_bytes() for one in path.rglob("*")}


async def is_refused(broker, topic, partition=0):
    return (await broker.produce(topic, batch(b"x"), partition=partition)).error_code == KafkaStorageError.code


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.usefixtures("frequent_checks")
def test_a_lost_directory_takes_no_writes_and_ends_the_broker(tmp_path, loss):
    data = tmp_path / "data"

    async def scenario():
        async with serving(data) as (server, broker):
            await broker.create("t")
            await broker.append("t", b"before")
            await settle(server)
            LOSSES[loss](data)
            left = files(tmp_path)
            await until(server.failure.done)
            assert f"the log directory {data} is lost" in server.failure.result()
            assert server.failure.result() in server.readiness_problems()
            assert await is_refused(broker, "t")
        assert files(tmp_path) == left

    asyncio.run(scenario())


@pytest.mark.parametrize("configs", [{}, {"ottla.format": "jafka"}])
@pytest.mark.parametrize("policy", ["fsync", "os"])
@pytest.mark.usefixtures("frequent_checks")
def test_the_other_directories_stay_in_service(tmp_path, policy, configs):
    kept, lost = tmp_path / "data", tmp_path / "data2"

    async def scenario():
        async with serving(kept, lost, **{"ottla.flush.policy": policy}) as (server, broker):
            await broker.create("t", partitions=4, configs=configs)
            for partition in (0, 1):
                await broker.append("t", b"before", partition=partition)
            assert {one.name for one in lost.glob("t-*")} == {"t-1", "t-3"}
            await settle(server)
            replace(lost, shutil.copy2)
            left = files(lost)
            health = server.broker.health
            await until(lambda: health.is_reported(ProblemKind.DIRECTORY, str(lost)))
            assert [await is_refused(broker, "t", partition) for partition in range(4)] == [False, True, False, True]
            assert TopicPartition("t", 1) in health.offline_partitions()
            await broker.create("new", partitions=2)
            await broker.append("new", b"x", partition=1)
            assert not server.failure.done()
        assert str(lost) in server.failure.result()
        assert files(lost) == left

    asyncio.run(scenario())


@pytest.mark.usefixtures("frequent_checks")
def test_the_loss_of_a_separate_metadata_directory_ends_the_broker(tmp_path):
    async def scenario():
        async with serving(tmp_path / "data", **{"metadata.log.dir": str(tmp_path / "metadata")}) as (server, _):
            shutil.rmtree(tmp_path / "metadata")
            await until(server.failure.done)

    asyncio.run(scenario())


SEGMENT_LOSSES = {
    "partition removed": lambda segment: shutil.rmtree(segment.parent),
    "partition renamed": lambda segment: segment.parent.rename(segment.parent.with_name("old")),
    "segment removed": lambda segment: segment.unlink(),
    "segment emptied": lambda segment: os.truncate(segment, 0),
    "segment replaced by a copy": lambda segment: os.replace(shutil.copy(segment, f"{segment}.copy"), segment),
}


@pytest.mark.parametrize("loss", SEGMENT_LOSSES)
@pytest.mark.usefixtures("frequent_checks")
def test_a_partition_that_lost_its_active_segment_takes_no_writes(tmp_path, monkeypatch, loss):
    monkeypatch.setattr(directory_watch, "LOGS_PER_CHECK", 1)

    async def scenario():
        async with serving(tmp_path) as (server, broker):
            await broker.create("t", partitions=3)
            for partition in range(3):
                await broker.append("t", b"before", partition=partition)
            await settle(server)
            segment = tmp_path / f"t-1/{0:020}.log"
            SEGMENT_LOSSES[loss](segment)
            await broker.produce("t", batch(b"after"), partition=1)  # a copy lacks nothing until then
            await until(server.readiness_problems)
            assert f"{segment} was removed, replaced or truncated" in server.readiness_problems()[0]
            assert [await is_refused(broker, "t", partition) for partition in range(3)] == [False, True, False]
            await broker.request(DeleteTopicsRequest(topic_names=["t"], timeout_ms=60_000), 5)
            await until(lambda: not server.readiness_problems())

    asyncio.run(scenario())


@pytest.mark.slow
def test_the_brokers_own_changes_are_no_loss_of_a_segment(tmp_path, monkeypatch):
    monkeypatch.setattr(directory_watch, "CHECK_SECONDS", 0)
    monkeypatch.setattr(directory_watch, "LOGS_PER_CHECK", 1)  # so that deleted logs still await their turn

    async def scenario():
        async with serving(tmp_path, **{"log.segment.delete.delay.ms": "0"}) as (server, broker):
            for _ in range(5):
                await broker.create("t", partitions=4, configs={"segment.ms": "1", "retention.ms": "1"})
                for number in range(12):
                    await broker.append("t", b"x", partition=number % 4)
                    server._engine.run_maintenance()
                await broker.request(DeleteTopicsRequest(topic_names=["t"], timeout_ms=60_000), 5)
                assert not server.readiness_problems()

    asyncio.run(scenario())


@pytest.mark.usefixtures("no_checks")
def test_no_log_is_created_in_a_directory_that_was_just_removed(tmp_path):
    async def scenario():
        async with serving(tmp_path / "data") as (server, broker):
            await broker.create("old")
            await settle(server)
            shutil.rmtree(tmp_path / "data")
            topic = CreatableTopic(name="t", num_partitions=1, replication_factor=1)
            await broker.request(CreateTopicsRequest(topics=[topic]), 7)
            assert (await broker.produce("t", batch(b"x"))).error_code
        assert not (tmp_path / "data").exists()
        assert server.failure.done()

    asyncio.run(scenario())


@pytest.mark.usefixtures("no_checks")
def test_removing_the_lock_file_does_not_admit_a_second_broker(tmp_path):
    async def scenario():
        async with serving(tmp_path):
            (tmp_path / ".lock").unlink()
            for _ in range(2):
                with pytest.raises(StartError, match="in use by another broker"):
                    async with serving(tmp_path):
                        pass
        async with serving(tmp_path) as (server, _):
            assert not server.readiness_problems()

    asyncio.run(scenario())


def test_another_programs_lock_on_the_directory_does_not_keep_a_broker_out(tmp_path):
    fcntl = pytest.importorskip("fcntl")
    descriptor = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    for _ in range(2):
        LocalFileSystem().lock(f"{tmp_path}/.lock").release()
    os.close(descriptor)


def test_backups_and_edits_are_no_loss(tmp_path):
    data = tmp_path / "data"

    async def scenario():
        (tmp_path / "link").symlink_to(data)
        data.mkdir()
        async with serving(tmp_path / "link") as (server, _):
            shutil.copytree(data, tmp_path / "backup", copy_function=os.link)
            os.replace(shutil.copy(data / "meta.properties", tmp_path), data / "meta.properties")
        assert not server.failure.done()

    asyncio.run(scenario())


@pytest.mark.slow
def test_serve_says_that_it_creates_a_cluster_and_exits_with_1_after_losing_it(tmp_path):
    data = tmp_path / "data"
    with started(data) as broker:
        assert f"{data} has no data, so the broker creates a new cluster" in broker.output
        assert broker.stop() == 0
    with started(data) as broker:
        data.rename(tmp_path / "old")
        assert broker.process.wait(60) == 1
        assert f"ottla: the log directory {data} is lost" in broker.output
        assert "new cluster" not in broker.output
        assert "Traceback" not in broker.output
    assert not data.exists()
