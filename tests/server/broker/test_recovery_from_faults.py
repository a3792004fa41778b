"""The broker's background work shows in health while it fails, and resumes without a restart."""

import asyncio
import errno
import sys
from random import Random
from unittest.mock import patch

import pytest

from ottla.common.records.jafka import build_set
from ottla.errors import CoordinatorNotAvailable, KafkaStorageError, NotCoordinator
from ottla.model import format_uuid
from ottla.server.broker.adapters.jafka_topics import JafkaTopics, JafkaTopicSettings
from ottla.server.broker.metadata.controller import MANY_PARTITIONS
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.storage import maintenance
from ottla.server.storage.tools.repair import repair_partition
from tests.simulation.clients.admin import Admin
from tests.simulation.clients.client import GROUP
from tests.simulation.clients.producers import TransactionalProducer
from tests.simulation.clients.share import ShareGroup
from tests.simulation.loop import DAY, HOUR, MINUTE
from tests.simulation.mirror import MARK, SEALED, Copier
from tests.simulation.model import Topic, Transaction
from tests.simulation.scripted import simulated

NO_DESCRIPTORS = OSError(errno.EMFILE, "Too many open files")


def problems(world):
    return "\n".join(problem.message for problem in world.machine.process.server.broker.health.problems())


def without_descriptors(constructor):
    """Fail the first use of a class as its import would. Imports do not go through the simulated disk."""
    return patch(f"ottla.server.{constructor}.__init__", side_effect=NO_DESCRIPTORS)


async def after_next_write(world):
    written_bytes = world.device.written_bytes
    while world.device.written_bytes == written_bytes:
        await asyncio.sleep(0)


async def open_transaction(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    producer, transaction = TransactionalProducer(world, "x"), Transaction()
    await producer.retry(producer.initialize)
    await producer.write(transaction, partition)
    return producer, transaction


async def share_worker(world, client, partition_count):
    topic = await client.create("t", partition_count, {})
    (worker,) = ShareGroup(world, "g", "t", 1).members
    await worker.step()
    await client.check_writes(topic.partitions * 6)
    return worker, topic.partitions


@simulated()
async def test_a_share_worker_that_acknowledges_between_fetches_alternates_partitions(world, client):
    worker, partitions = await share_worker(world, client, 2)
    served = []
    for _ in range(6):
        ((partition, offsets),) = (await worker.retry(worker.acquire, partitions, 1)).items()
        await worker.acknowledge(partition, offsets)
        served.append(partition)
    assert list(map(served.count, partitions)) == [3, 3]


@pytest.mark.slow
@simulated()
async def test_share_state_is_pruned_once_the_disk_has_space(world, client):
    worker, (partition,) = await share_worker(world, client, 1)
    await worker.acknowledge(partition, (await worker.retry(worker.acquire, [partition], 10))[partition])
    world.device.capacity_bytes = 0
    await asyncio.sleep(6 * MINUTE)
    assert "cannot prune __share_group_state-0" in problems(world)
    world.device.heal()
    await asyncio.sleep(2)
    assert world.machine.process.server.broker.partition("__share_group_state", 0).offsets().log_start_offset
    assert "cannot prune" not in problems(world)


@simulated()
async def test_a_transaction_times_out_after_the_clock_is_set_back(world, client):
    await open_transaction(world, client)
    world.loop.step_wall_clock(-DAY)
    await asyncio.sleep(2 * MINUTE)
    await client.check_transactions_ended()


@simulated()
async def test_a_timeout_on_a_full_disk_is_reported_and_retried(world, client):
    await open_transaction(world, client)
    world.device.capacity_bytes = 0
    await asyncio.sleep(2 * MINUTE)
    assert "cannot abort timed-out transactions" in problems(world)
    world.device.heal()
    await asyncio.sleep(5)
    await client.check_transactions_ended()
    assert "cannot abort" not in problems(world)


@simulated()
async def test_a_marker_that_cannot_be_written_is_reported(world, client):
    producer, transaction = await open_transaction(world, client)
    ending = asyncio.create_task(producer.end(transaction, commit=True))
    await after_next_write(world)  # of the prepare record
    world.device.capacity_bytes = 0
    await asyncio.sleep(5)
    assert "cannot write a transaction marker of producer 0, retrying: t-0" in problems(world)
    world.device.heal()
    await asyncio.gather(ending, asyncio.sleep(5))
    await client.check_records()
    assert "marker" not in problems(world)


@simulated()
async def test_a_coordinator_first_used_without_descriptors_recovers(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    world.device.max_open_files = 0
    finding = asyncio.create_task(client.retry(client.find_coordinator, GROUP, "g"))
    await asyncio.sleep(5)
    world.device.heal()
    await finding
    await client.must(client.commit_offset, "g", partition)
    await world.eventually(client.check_health)


@simulated()
async def test_a_coordinator_that_could_not_be_imported_starts_later(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    with without_descriptors("broker.groups.coordinator.GroupCoordinator"):
        with pytest.raises(CoordinatorNotAvailable):
            await client.find_coordinator(GROUP, "g")
        assert "cannot start a coordinator, retrying: [Errno 24]" in problems(world)
    await client.must(client.commit_offset, "g", partition)
    assert not problems(world)


@simulated()
async def test_a_transaction_ends_although_the_marker_writer_could_not_be_imported(world, client):
    await open_transaction(world, client)
    await world.machine.stop()
    await world.machine.start()
    with without_descriptors("broker.transactions.participant.Participant"):
        await asyncio.sleep(2 * MINUTE)
        assert "cannot write a transaction marker" in problems(world)
    await asyncio.sleep(MINUTE)
    await client.check_transactions_ended()


@simulated({"log.cleaner.backoff.ms": HOUR * 1000})
async def test_compaction_is_reported_until_its_compiled_modules_can_be_loaded(world, client):
    topic = await client.create("t", 1, {"cleanup.policy": "compact", "segment.ms": 1})
    for _ in range(2):
        await client.append(topic.partitions[0])
        await asyncio.sleep(1)
    cleaner = "ottla.server.storage.cleanup.cleaner"
    with pytest.MonkeyPatch.context() as modules:
        modules.setitem(sys.modules, cleaner, None)  # raises `ImportError`, as dlopen does
        # A lazy import runs once in a process, so it is set up again in case an earlier test has used the cleaner.
        exec(f"lazy from {cleaner} import Cleaner", vars(maintenance))
        await asyncio.sleep(MINUTE)
        assert "compaction cannot start" in problems(world)
    await asyncio.sleep(2)
    assert not problems(world)


@simulated()
async def test_a_failing_metadata_snapshot_is_reported(world, client):
    await client.create("t", 1, {})
    world.device.capacity_bytes = 0
    await world.loop.leap(HOUR)
    assert "snapshot cannot be written" in problems(world)
    world.device.heal()
    await world.loop.leap(HOUR)
    assert "snapshot cannot be written" not in problems(world)


@simulated()
async def test_topic_already_exists_is_returned_only_once_the_topic_is_durable(world, client):
    first = asyncio.create_task(Admin(world, "first").create("t", 1, {}))
    await asyncio.sleep(0)
    await client.create("t", 1, {})
    quorum = world.machine.process.server.broker.metadata.quorum
    assert quorum.high_watermark == quorum.log_end_offset
    await first


@pytest.mark.parametrize("partitions", [1, MANY_PARTITIONS])
@simulated()
async def test_a_topic_whose_flush_has_failed_does_not_already_exist(world, client, partitions):
    world.machine.disk.sync_fails = lambda path: "__cluster_metadata" in path
    for _ in range(2):
        with pytest.raises(KafkaStorageError):
            await client.create("t", partitions, {})


@simulated({"log.dirs": "/data,/more"})
async def test_the_directory_of_a_moved_log_is_recorded_once_the_disk_works(world, client):
    await client.create("t", 1, {})
    broker, directory_id = world.machine.process.server.broker, b"d" * 16
    world.device.reserved.clear()
    world.device.capacity_bytes = 0
    broker._note_moved(broker.partition("t", 0).topic_partition, directory_id)
    world.device.heal()
    await asyncio.sleep(5)
    assert broker.image.topic("t").partitions[0].directories == (directory_id,)


@simulated({"log.dirs": "/data,/more"})
async def test_the_directory_of_a_moved_log_is_recorded_after_a_failed_import(world, client):
    await client.create("t", 1, {})
    broker, directory_id = world.machine.process.server.broker, b"d" * 16
    with patch("ottla.server.broker.metadata.controller.decide_assign_directory", side_effect=NO_DESCRIPTORS):
        broker._note_moved(broker.partition("t", 0).topic_partition, directory_id)
    await asyncio.sleep(5)
    assert broker.image.topic("t").partitions[0].directories == (directory_id,)


@simulated({"metadata.log.segment.ms": HOUR * 1000})
async def test_a_broker_that_cannot_reserve_metadata_space_is_not_ready(world, client):
    topic = await client.create("t", 1, {})
    await world.loop.leap(DAY)
    world.device.reserved.clear()
    world.device.capacity_bytes = world.machine.disk.used_bytes() + 1_000
    await client.configure(topic, "segment.ms", 1)  # rolls the metadata log
    with pytest.raises(KafkaStorageError):
        await client.create("other", 1, {})
    assert "The disk is full" in world.machine.readiness_problems()[0]
    world.device.heal()
    await client.check_ready()


@simulated()
async def test_a_partition_whose_flush_waits_for_descriptors_is_offline(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.fetch(partition, 0)
    appending = asyncio.create_task(client.append(partition))
    await after_next_write(world)
    world.device.max_open_files = 0
    await asyncio.sleep(1)
    assert world.machine.process.server.broker.health.offline_partitions() == {("t", 0)}
    world.device.heal()
    await appending


@simulated()
async def test_a_log_without_a_topic_is_reported(world, client):
    await client.check_writes((await client.create("t", 1, {})).partitions)
    await world.machine.stop()
    disk = world.machine.disk
    disk.make_directory("/data/t-1")
    disk.write("/data/t-1/partition.metadata", disk.read("/data/t-0/partition.metadata"))
    await world.machine.start()
    assert "t-1 belongs to no topic" in problems(world)


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
@simulated({"log.cleanup.policy": "compact,delete"})
async def test_background_jobs_spare_a_log_whose_topic_is_missing_from_restored_metadata(world, client, log_format):
    async def restore(files):
        world.machine.kill()
        world.machine.disk.remove_tree("/data/__cluster_metadata-0")
        world.machine.disk.make_directory("/data/__cluster_metadata-0")
        for path, data in files.items():
            world.machine.disk.write(path, data)
        assert await world.machine.start() is None

    def back_up():
        return {path: bytes(data) for path, data in world.machine.disk.contents().items() if "_metadata-0/" in path}

    await asyncio.sleep(1)
    older = back_up()
    settings = {"ottla.format": log_format, "retention.ms": -1, "cleanup.policy": "delete", "segment.ms": 1}
    (partition,) = (await client.create("t", 1, settings)).partitions
    await client.check_writes([partition] * 10)
    current = back_up()
    await restore(older)
    await world.loop.leap(30 * DAY, steps=3)
    await restore(current)
    assert len(await client.read_all(partition)) == 10


async def restart_during_creation(world, client, name):
    """Kill the broker when a new topic is in the metadata but has no directory yet."""
    world.device.max_open_files = 0
    creation = asyncio.create_task(client.create(name, 1, {}))
    await asyncio.sleep(1)
    world.machine.kill()
    creation.cancel()
    world.device.heal()
    await world.machine.start()
    assert world.machine.process.server.broker.find_topic(name) is not None


@simulated()
async def test_an_interrupted_creation_is_not_reported_as_the_loss_of_a_deleted_topic(world, client):
    topic = await client.create("t", 1, {"file.delete.delay.ms": 1_000})
    await client.check_writes(topic.partitions)
    await asyncio.sleep(2 * MINUTE)
    await client.delete(topic)
    await asyncio.sleep(5)
    await restart_during_creation(world, client, "t")
    assert not problems(world)


@simulated()
async def test_recreating_a_topic_on_a_full_disk_frees_its_space_and_reports_no_loss(world, client):
    topic = await client.create("t", 1, {})
    await client.check_writes(topic.partitions)
    await asyncio.sleep(2 * MINUTE)
    world.device.capacity_bytes = 0
    await client.delete(topic)
    await asyncio.sleep(2 * MINUTE)
    assert not [path for path in world.machine.disk.contents() if "/t-0" in path]
    world.device.capacity_bytes = None
    await restart_during_creation(world, client, "t")
    assert not problems(world)
    await asyncio.sleep(2 * MINUTE)
    assert not [name for name in world.machine.disk.list("/data") if name.endswith("-delete")]


@simulated()
async def test_a_failed_checkpoint_does_not_pass_a_deleted_topics_offsets_to_its_successor(world, client):
    topic = await client.create("t", 1, {})
    await client.check_writes(topic.partitions * 5)
    await asyncio.sleep(2 * MINUTE)
    world.machine.disk.sync_fails = lambda path: "offset-checkpoint" in path
    await client.delete(topic)
    (partition,) = (await client.create("t", 1, {})).partitions
    await asyncio.sleep(2.5)
    world.machine.disk.sync_fails = None
    await client.must(client.append, partition)
    world.machine.kill()
    await world.machine.start()
    assert (await client.list_offset(partition, -1), problems(world)) == (1, "")


@simulated()
async def test_a_retry_does_not_learn_of_a_mirror_change_that_failed_to_sync(world, client):
    (partition,) = (await client.create("t", 1, {"ottla.mirror": MARK.format()})).partitions
    copier = Copier(world, "copier", None, partition)
    world.machine.disk.sync_fails = lambda path: path == f"/data/__cluster_metadata-0/{0:020}.log"
    for _ in range(2):
        with pytest.raises(KafkaStorageError):
            await copier.change_mark(MARK, SEALED)


@simulated()
async def test_a_deletion_that_a_power_cut_undoes_keeps_the_log_start_offset(world, client):
    topic = await client.create("t", 1, {})
    await client.check_writes(topic.partitions * 3)
    await client.trim(*topic.partitions, 2)
    await asyncio.sleep(2 * MINUTE)
    world.machine.disk.sync_fails = lambda path: path == f"/data/__cluster_metadata-0/{0:020}.log"
    with pytest.raises(KafkaStorageError):
        await client.delete(topic)
    await asyncio.sleep(1)
    world.machine.cut_power()
    await world.machine.start()
    assert world.machine.process.server.broker.partition("t", 0).offsets().log_start_offset == 2


@simulated()
async def test_a_topic_id_that_startup_restores_is_durable(world, client):
    await client.check_writes((await client.create("t", 1, {})).partitions)
    path, machine = "/data/t-0/partition.metadata", world.machine
    original = machine.disk.read(path)
    machine.kill()
    machine.disk.replace(path, b"")
    await machine.start()
    assert all(machine.disk.cut_power(Random(seed)).read(path) == original for seed in range(5))


async def restart_without_topic_id(world):
    """Start with the empty `partition.metadata` that a power cut can leave, and fail each attempt to replace it."""
    world.machine.kill()
    world.machine.disk.replace("/data/t-0/partition.metadata", b"")
    world.machine.disk.sync_fails = lambda path: path == "/data/t-0/partition.metadata.tmp"
    assert await world.machine.start() is None
    assert "t-0 cannot be created" in problems(world)


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
@simulated()
async def test_a_log_is_read_only_until_its_topic_id_is_restored(world, client, log_format):
    (partition,) = (await client.create("t", 1, {"ottla.format": log_format})).partitions
    await client.append(partition)
    await restart_without_topic_id(world)
    with pytest.raises(KafkaStorageError):
        await client.append(partition)
    assert len(await client.read_all(partition)) == 1
    world.machine.disk.sync_fails = lambda path: False
    await client.append(partition)  # before the periodic retry
    identity = world.machine.disk.cut_power(Random(0)).read("/data/t-0/partition.metadata")
    assert format_uuid(partition.topic.topic_id).encode() in identity


@simulated()
async def test_jafka_producers_cannot_write_to_a_log_without_its_topic_id(world, client):
    await client.create("t", 1, {"ottla.format": "jafka"})
    await restart_without_topic_id(world)
    server = world.machine.process.server
    topics = JafkaTopics(
        server.broker, server._engine.jafka_logs(), JafkaTopicSettings.from_config(server.broker.config)
    )
    partition, messages = topics.partition("t", 0), build_set([b"a"])
    with pytest.raises(KafkaStorageError):
        run_to_completion(topics.produce("t", lambda: partition, messages))
    world.machine.disk.sync_fails = lambda path: False
    run_to_completion(topics.produce("t", lambda: partition, messages))
    assert partition.offsets().log_end_offset == 1


@simulated()
async def test_a_missing_topic_id_is_reported_and_retried_after_a_request_to_move_the_log(world, client):
    topic = await client.create("t", 1, {})
    await restart_without_topic_id(world)
    await client.move(topic.partitions[0], "/data")
    assert "t-0 cannot be created" in problems(world)
    world.machine.disk.sync_fails = lambda path: False
    await asyncio.sleep(2)
    assert not problems(world)
    assert format_uuid(topic.topic_id).encode() in world.machine.disk.read("/data/t-0/partition.metadata")


@simulated({"log.dirs": "/data,/more"})
async def test_a_log_whose_topic_id_cannot_be_restored_gets_it_in_a_move(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.append(partition)
    await restart_without_topic_id(world)
    await client.move(partition, "/more")
    await asyncio.sleep(0.5)  # less than the interval of retries
    assert format_uuid(partition.topic.topic_id).encode() in world.machine.disk.read("/more/t-0/partition.metadata")


@pytest.mark.parametrize("is_id_writable", [True, False])
@simulated()
async def test_a_new_topic_does_not_adopt_a_deleted_log_whose_id_a_power_cut_took(world, client, is_id_writable):
    topic = await client.create("t", 1, {})
    await client.check_writes(topic.partitions)
    await client.delete(topic)
    world.machine.disk.sync_directory("/data")
    world.machine.cut_power()
    disk = world.machine.disk
    disk.rename(f"/data/t-0.{topic.topic_id.hex()}-delete", "/data/t-0")
    disk.write("/data/t-0/partition.metadata", b"")
    disk.sync_fails = lambda path: not is_id_writable and path == "/data/t-0/partition.metadata.tmp"
    await world.machine.start()
    await world.machine.stop()
    disk.sync_fails = lambda path: False
    await world.machine.start()
    assert await client.read_all(*(await client.create("t", 1, {})).partitions) == []
    assert any("-stray/" in path for path in world.machine.disk.contents())


@simulated()
async def test_the_space_for_deleting_topics_survives_a_failed_append(world, client):
    topic, device = await client.create("t", 1, {}), world.device
    device.error_rate = 1
    with pytest.raises(KafkaStorageError):
        await client.configure(topic, "segment.ms", 1)
    device.heal()
    await client.configure(topic, "segment.ms", 1)
    device.capacity_bytes = 0
    await client.delete(topic)
    assert world.machine.process.server.broker.find_topic("t") is None


@simulated({"log.dirs": "/data,/more"})
async def test_a_moved_log_keeps_its_topic_id_when_the_first_sync_of_it_fails(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    await client.append(partition)
    failures = iter([True])
    world.machine.disk.sync_fails = lambda path: "-future/partition.metadata" in path and next(failures, False)
    await client.move(partition, "/more")
    await asyncio.sleep(5)
    assert not list(failures)
    await client.append(partition)
    await asyncio.sleep(5)
    world.machine.cut_power()
    assert await world.machine.start() is None
    assert len(await client.read_all(partition)) == 2


@simulated({"metadata.log.segment.ms": 1_000})
async def test_startup_drops_the_metadata_after_unsynced_records_that_a_power_cut_took(world, client):
    await client.create("kept", 1, {})
    disk, folder = world.machine.disk, "/data/__cluster_metadata-0"
    before = {path: bytes(data) for path, data in disk.contents().items() if path.startswith(folder)}
    await client.create("lost", 1, {})
    await asyncio.sleep(2)
    await client.create("after-the-gap", 1, {})  # in a new segment
    for path in (f"{folder}/{0:020}.log", f"{folder}/recovery-point"):  # as if neither had been synced
        disk.replace(path, before[path])
    world.machine.cut_power()
    assert await world.machine.start() is None
    assert list(world.machine.process.server.broker.image.topic_names()) == ["kept"]


@simulated()
async def test_no_offset_is_acknowledged_in_a_topic_whose_creation_failed_to_sync(world, client):
    (partition,) = (await client.create("t", 1, {})).partitions
    failures = iter([True])
    world.machine.disk.sync_fails = lambda path: "__cluster_metadata" in path and next(failures, False)
    with pytest.raises(KafkaStorageError):
        await client.find_coordinator(GROUP, "g")
    with pytest.raises(NotCoordinator):
        await client.commit_offset("g", partition)


@simulated({"metadata.log.segment.ms": 1_000})
async def test_repairing_an_index_keeps_the_metadata_after_a_missing_segment(world, client):
    for name in "abc":
        await asyncio.sleep(2)
        await client.create(name, 1, {})
    await world.machine.stop()
    disk, folder = world.machine.disk, "/data/__cluster_metadata-0"
    first, second, *later = sorted(
        path for path in disk.contents() if path.startswith(folder) and path.endswith(".log")
    )
    disk.remove(second)
    disk.write(first.removesuffix(".log") + ".index", b"invalid")
    assert repair_partition(disk, folder)
    assert later and all(map(disk.exists, later))


@pytest.mark.parametrize("log_format", ["kafka", "jafka"])
@simulated()
async def test_no_record_is_acknowledged_before_the_slow_sync_of_its_topic_has_failed(world, client, log_format):
    def fails_slowly(path):
        if path == f"/data/__cluster_metadata-0/{0:020}.log" and next(failures, False):
            world.threads.sleep(5)
            return True
        return False

    failures, world.machine.disk.sync_fails = iter([True]), fails_slowly
    creation = asyncio.create_task(Admin(world, "admin").create("t", 1, {"ottla.format": log_format}))
    await asyncio.sleep(1)
    (described,) = (await client.call("METADATA", topics=[{"name": "t"}])).topics
    topic = Topic("t", described.topic_id, {"ottla.format": log_format})
    world.model.grow(topic, 1)
    with pytest.raises(KafkaStorageError):
        await client.append(topic.partitions[0])
    with pytest.raises(KafkaStorageError):
        await creation
