"""A directory that is served read-only: everything can be read, nothing changes, and writes get an error."""

import asyncio
import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.messages import (
    alter_client_quotas,
    alter_configs,
    alter_replica_log_dirs,
    alter_user_scram_credentials,
    create_partitions,
    create_topics,
    delete_groups,
    delete_records,
    delete_topics,
    incremental_alter_configs,
    offset_delete,
    update_features,
)
from ottla.common.protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla.common.protocol.messages.fetch import PartitionData
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.protocol.schema import Message
from ottla.common.records.crc32c import crc32c
from ottla.errors import UnknownTopicOrPartition
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.broker.read_only import refuse_change
from ottla.server.server import Server, StartError
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import running_broker
from tests.server.storage.logdir.golden import ADOPTED, CASES, digest, expectation, partitions_of, unpack
from tests.support.abandoned import open_files
from tests.support.batches import batch
from tests.support.group_wire import Member, commit, committed, find_coordinator, subscription, sync_all
from tests.support.process import refused, serving, started
from tests.support.wire import WireBroker, batches_of, broker_at

pytestmark = pytest.mark.slow

REFUSED = refuse_change().code


def state_of(directory: Path) -> dict[str, tuple[object, ...]]:
    """Every name with what stands in it, and with all its times but the one at which it was last read.

    Of Kafka's preallocated indexes, 10 MB of zeros each, the number of blocks on disk has to do.
    """
    found: dict[str, tuple[object, ...]] = {}
    for path in [directory, *directory.rglob("*")]:
        facts = path.stat()
        content = crc32c(path.read_bytes()) if path.is_file() and facts.st_size < 1 << 20 else facts.st_blocks
        found[str(path)] = (content, facts.st_size, facts.st_mode, facts.st_mtime_ns, facts.st_ctime_ns)
    return found


@asynccontextmanager
async def served(directories: list[Path], **settings: str) -> AsyncIterator[WireBroker]:
    properties = {"log.dirs": ",".join(map(str, directories)), "listeners": "PLAINTEXT://127.0.0.1:0", **settings}
    files_before = open_files()
    server = Server(BrokerConfig.from_properties(properties), is_read_only=True)
    await server.start()
    try:
        async with broker_at(server.address) as broker:
            yield broker
    finally:
        await server.stop()
    assert open_files() <= files_before


async def read_records(broker: WireBroker, topic: str, number: int, position: int) -> list[tuple[int, str | None]]:
    found: list[tuple[int, str | None]] = []
    while True:
        row: PartitionData = await broker.fetch(topic, position, partition=number)
        assert row.error_code == 0, (topic, number, position, row.error_code)
        batches = batches_of(row)
        if not batches:
            return found
        found += [
            (record.offset, digest(record.value))
            for one in batches
            if not one.is_control
            for record in one.records()
            if record.offset >= position
        ]
        position = batches[-1].next_offset


async def check_offsets(broker: WireBroker, case: str, expected: dict[str, Any]) -> None:
    """Earliest and latest offset of every partition, for readers of either isolation."""
    for name, responses in expected["list_offsets"].items():
        topic, _, number = name.rpartition("-")
        if (case, TopicPartition(topic, int(number))) in ADOPTED:
            continue
        for requested, isolation_level in (("-2", 0), ("-1", 0), ("-1_read_committed", 1)):
            timestamp = int(requested.removesuffix("_read_committed"))
            found = await broker.list_offset(topic, timestamp, partition=int(number), isolation_level=isolation_level)
            assert requested not in responses or found.offset == responses[requested][0], (name, requested)


async def sizes_by_directory(broker: WireBroker) -> dict[str, dict[str, int]]:
    """Bytes of every partition, by the last name of its directory."""
    response = await broker.request(DescribeLogDirsRequest(topics=None), 4)
    return {
        Path(directory.log_dir).name: {
            f"{topic.name}-{one.partition_index}": one.partition_size
            for topic in directory.topics
            for one in topic.partitions
        }
        for directory in response.results
    }


def expected_sizes(expected: dict[str, Any]) -> dict[str, dict[str, int]]:
    (directories,) = expected["log_dirs"].values()
    return {Path(path).name: sizes for path, sizes in directories.items()}


@pytest.mark.parametrize("case", CASES)
def test_kafkas_directories_are_served_unchanged(case: str, tmp_path: Path) -> None:
    """Also where it was not stopped in order, or is corrupt: what recovery does, it does in memory."""
    directories = unpack(case, tmp_path)
    expected, before = expectation(case), state_of(tmp_path)

    async def scenario() -> None:
        async with served(directories, **{"log.retention.ms": "1000"}) as broker:
            for partition, _, facts in partitions_of(expected):
                if (case, partition) in ADOPTED or partition.topic.startswith("__"):
                    continue
                start, end = await broker.bounds(*partition)
                assert (start, end) == (facts["log_start_offset"], facts["high_watermark"]), partition
                records = [(row["o"], row.get("v_sha256", row.get("v"))) for row in facts["records"]]
                assert await read_records(broker, *partition, start) == records, partition
            await check_offsets(broker, case, expected)
            adopted = {str(partition) for of_case, partition in ADOPTED if of_case == case}
            for path, sizes in (await sizes_by_directory(broker)).items():
                other = set(sizes.items()) ^ set(expected_sizes(expected)[path].items())
                assert {name for name, _ in other} == adopted, path

    asyncio.run(scenario())
    assert state_of(tmp_path) == before


def test_a_killed_brokers_directory_is_served_unchanged(tmp_path: Path) -> None:
    with started(tmp_path) as broker:

        async def produce() -> None:
            async with broker_at(broker.address) as wire_broker:
                await wire_broker.create("t")
                await wire_broker.append("t", b"1", b"2")

        asyncio.run(produce())
    before = state_of(tmp_path)

    async def scenario() -> None:
        async with served([tmp_path]) as wire_broker:
            assert await wire_broker.read_all("t") == [(0, b"1"), (1, b"2")]

    asyncio.run(scenario())
    assert state_of(tmp_path) == before
    assert not (tmp_path / ".kafka_cleanshutdown").exists()


def codes(response: Message) -> set[int]:
    """Every error code in a response."""
    return {int(code) for code in re.findall(r"error_code=(-?[0-9]+)", repr(response))}


TOPIC, GROUP = "orders", "c-simple"
AT_TOPIC = 2
SET = 0
CHANGES: dict[str, tuple[int, Message]] = {
    "CreateTopics": (
        7,
        create_topics.CreateTopicsRequest(
            topics=[create_topics.CreatableTopic(name="new", num_partitions=1, replication_factor=1)], timeout_ms=1000
        ),
    ),
    "DeleteTopics": (
        6,
        delete_topics.DeleteTopicsRequest(topics=[delete_topics.DeleteTopicState(name=TOPIC)], timeout_ms=1000),
    ),
    "CreatePartitions": (
        3,
        create_partitions.CreatePartitionsRequest(
            topics=[create_partitions.CreatePartitionsTopic(name=TOPIC, count=9, assignments=None)], timeout_ms=1000
        ),
    ),
    "DeleteRecords": (
        2,
        delete_records.DeleteRecordsRequest(
            topics=[
                delete_records.DeleteRecordsTopic(
                    name=TOPIC, partitions=[delete_records.DeleteRecordsPartition(partition_index=0, offset=1)]
                )
            ]
        ),
    ),
    "AlterConfigs": (
        2,
        alter_configs.AlterConfigsRequest(
            resources=[
                alter_configs.AlterConfigsResource(
                    resource_type=AT_TOPIC,
                    resource_name=TOPIC,
                    configs=[alter_configs.AlterableConfig(name="retention.ms", value="1")],
                )
            ]
        ),
    ),
    "IncrementalAlterConfigs": (
        1,
        incremental_alter_configs.IncrementalAlterConfigsRequest(
            resources=[
                incremental_alter_configs.AlterConfigsResource(
                    resource_type=AT_TOPIC,
                    resource_name=TOPIC,
                    configs=[
                        incremental_alter_configs.AlterableConfig(name="retention.ms", config_operation=SET, value="1")
                    ],
                )
            ]
        ),
    ),
    "AlterClientQuotas": (
        1,
        alter_client_quotas.AlterClientQuotasRequest(
            entries=[
                alter_client_quotas.AlterClientQuotasRequestEntryData(
                    entity=[alter_client_quotas.EntityData(entity_type="user", entity_name="u")],
                    ops=[alter_client_quotas.OpData(key="producer_byte_rate", value=1.0)],
                )
            ]
        ),
    ),
    "AlterUserScramCredentials": (
        0,
        alter_user_scram_credentials.AlterUserScramCredentialsRequest(
            upsertions=[
                alter_user_scram_credentials.ScramCredentialUpsertion(
                    name="u", mechanism=1, iterations=8192, salt=b"salt", salted_password=bytes(32)
                )
            ]
        ),
    ),
    "UpdateFeatures": (
        1,
        update_features.UpdateFeaturesRequest(
            feature_updates=[
                update_features.FeatureUpdateKey(feature="share.version", max_version_level=0, upgrade_type=2)
            ]
        ),
    ),
    "AlterReplicaLogDirs": (
        2,
        alter_replica_log_dirs.AlterReplicaLogDirsRequest(
            dirs=[
                alter_replica_log_dirs.AlterReplicaLogDir(
                    path="/elsewhere",
                    topics=[alter_replica_log_dirs.AlterReplicaLogDirTopic(name=TOPIC, partitions=[0])],
                )
            ]
        ),
    ),
    "OffsetDelete": (
        0,
        offset_delete.OffsetDeleteRequest(
            group_id=GROUP,
            topics=[
                offset_delete.OffsetDeleteRequestTopic(
                    name=TOPIC, partitions=[offset_delete.OffsetDeleteRequestPartition(partition_index=0)]
                )
            ],
        ),
    ),
    "DeleteGroups": (2, delete_groups.DeleteGroupsRequest(groups_names=[GROUP])),
}


def test_every_change_gets_policy_violation(tmp_path: Path) -> None:
    directories = unpack("groups", tmp_path)
    before = state_of(tmp_path)

    async def scenario() -> None:
        async with served(directories) as broker:
            for name, (version, request) in CHANGES.items():
                assert codes(await broker.request(request, version)) - {0} == {REFUSED}, name
            assert await commit(broker.peer, GROUP, TOPIC, 0, 1) == REFUSED
            assert await committed(broker.peer, GROUP, TOPIC) == 8
            assert (await broker.bounds(TOPIC))[0] == 0

    asyncio.run(scenario())
    assert state_of(tmp_path) == before


def test_produce_is_rejected_with_a_message(tmp_path: Path) -> None:
    """An idempotent one, too, which first of all asks for an id: it gets one, or it would not get as far."""
    directories = unpack("groups", tmp_path)

    async def scenario() -> None:
        async with served(directories, **{"ottla.flush.policy": "os"}) as broker:
            end = (await broker.bounds(TOPIC))[1]
            given = await broker.request(InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000), 4)
            assert given.error_code == 0
            for records in (batch(b"1"), batch(b"1", producer=(given.producer_id, given.producer_epoch, 0))):
                for acks in (-1, 1):
                    row = await broker.produce(TOPIC, records, acks=acks)
                    assert (row.error_code, row.error_message) == (REFUSED, refuse_change().message)
            assert (await broker.bounds(TOPIC))[1] == end
            row = await broker.produce(OFFSETS_TOPIC, batch(b"1", keys=[b"k"]))
            assert row.error_code != 0

    asyncio.run(scenario())


def test_a_transactional_producer_cannot_start(tmp_path: Path) -> None:
    directories = unpack("transactions", tmp_path)

    async def scenario() -> None:
        async with served(directories) as broker:
            request = InitProducerIdRequest(transactional_id="x", transaction_timeout_ms=1000)
            assert (await broker.request(request, 4)).error_code == REFUSED

    asyncio.run(scenario())


def test_members_join_and_read_and_may_not_commit(tmp_path: Path) -> None:
    """Of a classic group that Kafka kept offsets of. Its members are in memory, its offsets stay as they are."""
    directories = unpack("groups", tmp_path)

    async def scenario() -> None:
        async with served(directories, **{"group.initial.rebalance.delay.ms": "0"}) as broker:
            member = await Member.connect(broker, group_id=GROUP, protocols=[("range", subscription(TOPIC))])
            assert await member.join() == 0
            assert (await sync_all(member)) == [member.member_id.encode()]
            assert await member.heartbeat() == 0
            assert await committed(broker.peer, GROUP, TOPIC) == 8
            assert await member.commit(TOPIC, 0, 9) == REFUSED
            assert await member.heartbeat() == 0
            assert await member.leave() == 0

    asyncio.run(scenario())


def test_groups_work_in_memory_without_an_offsets_topic(tmp_path: Path) -> None:
    async def prepare() -> None:
        async with running_broker({"log.dirs": str(tmp_path)}) as running, broker_at(running.address) as broker:
            await broker.create("t")
            await broker.append("t", b"1")

    asyncio.run(prepare())
    before = state_of(tmp_path)

    async def scenario() -> None:
        async with served([tmp_path], **{"group.initial.rebalance.delay.ms": "0"}) as broker:
            response = await broker.request(MetadataRequest(topics=[MetadataRequestTopic(name="unknown")]), 12)
            assert [row.error_code for row in response.topics] == [UnknownTopicOrPartition.code]
            await find_coordinator(broker)
            member = await Member.connect(broker)
            assert await member.join() == 0

    asyncio.run(scenario())
    assert state_of(tmp_path) == before


def test_committed_offsets_do_not_expire(tmp_path: Path) -> None:
    directories = unpack("groups", tmp_path)
    clock = ManualClock(expectation("groups")["as_of_ms"])

    async def scenario() -> None:
        config = BrokerConfig.from_properties(
            {
                "log.dirs": str(directories[0]),
                "listeners": "PLAINTEXT://127.0.0.1:0",
                "offsets.retention.minutes": "1",
                "offsets.retention.check.interval.ms": "1000",
            }
        )
        server = Server(config, clock=clock, is_read_only=True)
        await server.start()
        for _ in range(10):
            clock.advance(3600)
            server.timers.run_due(clock.monotonic())
        async with broker_at(server.address) as broker:
            assert await committed(broker.peer, GROUP, TOPIC) == 8
        await server.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize("what", ["nothing", "an empty directory", "no metadata log"])
def test_a_directory_without_metadata_fails_startup_and_stays_unchanged(what: str, tmp_path: Path) -> None:
    directory = tmp_path / "data"
    if what != "nothing":
        directory.mkdir()
    if what == "no metadata log":
        (directory / "meta.properties").write_text("version=1\nnode.id=1\ncluster.id=c\n")
    before = state_of(tmp_path)

    async def scenario() -> None:
        with pytest.raises(
            StartError, match="there is no directory" if what == "nothing" else "nothing to serve read-only"
        ):
            async with served([directory]):
                pass

    asyncio.run(scenario())
    assert state_of(tmp_path) == before


def test_read_only_brokers_share_a_directory_but_not_with_a_writer(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with running_broker({"log.dirs": str(tmp_path)}):
            with pytest.raises(StartError, match="in use by another broker"):
                async with served([tmp_path]):
                    pass
        async with served([tmp_path]), served([tmp_path]):
            with pytest.raises(StartError, match="in use by another broker"):
                async with running_broker({"log.dirs": str(tmp_path)}):
                    pass
        async with running_broker({"log.dirs": str(tmp_path)}):
            pass

    asyncio.run(scenario())


def test_the_command_takes_the_node_id_from_the_directory(tmp_path: Path) -> None:
    async def prepare() -> None:
        settings = {"log.dirs": str(tmp_path / "data"), "node.id": "7"}
        async with running_broker(settings) as running, broker_at(running.address) as wire_broker:
            await wire_broker.create("t")
            await wire_broker.append("t", b"1")

    asyncio.run(prepare())
    before = state_of(tmp_path)

    async def read(address: str) -> list[tuple[int, bytes | None]]:
        async with broker_at(address) as wire_broker:
            return await wire_broker.read_all("t")

    arguments = [sys.executable, "-m", "ottla.cli.main", "serve", "--listen", "127.0.0.1:0"]
    arguments += ["--read-only", str(tmp_path / "data")]
    with serving(arguments) as broker:
        assert asyncio.run(read(broker.address)) == [(0, b"1")]
        assert broker.stop() == 0
    assert state_of(tmp_path) == before
    code, said = refused([*arguments, "-o", "node.id=3"])
    assert (code, "belongs to node 7" in said) == (1, True)
