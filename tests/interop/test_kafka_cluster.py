"""Our client and commands on a real three-broker Apache Kafka, with a reassignment and a killed broker."""

import asyncio
import json
import subprocess
from functools import partial

import pytest

from ottla.client import Admin, Consumer, GroupSettings, IsolationLevel, Producer, ProducerSettings, TopicPartition
from ottla.client.admin import NewTopic
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import GroupIdNotFound
from tests.client.producer.send_conformance import SendConformance
from tests.client.producer.transaction_conformance import TransactionConformance
from tests.interop.brokers import OTTLA, KafkaCluster
from tests.support.polling import until
from tests.support.wire import broker_at

pytestmark = [pytest.mark.soak, pytest.mark.timeout(400)]

VICTIM = 3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with KafkaCluster(tmp_path_factory.mktemp("kafka")) as started:
        yield started


@pytest.fixture(scope="module")
def address(cluster):
    return cluster.address


async def move(address, partition, replicas):
    """Reassign a partition and wait until its first replica leads it."""
    async with Admin(address) as admin, asyncio.timeout(60):
        assert await admin.replicas.reassign({partition: replicas}, return_errors=True) == {partition: None}
        while (await admin.describe_topic(partition.topic)).partitions[0].leader != replicas[0]:
            await admin.replicas.elect_leaders([partition], return_errors=True)  # it may not be in sync yet
            await asyncio.sleep(0.1)


async def ottla(address, *words, stdin=b""):
    done = await asyncio.to_thread(
        subprocess.run, [OTTLA, *words, "-b", address], input=stdin, capture_output=True, timeout=150
    )
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


def test_describing_a_group_waits_for_the_first_coordinator(address):
    async def work():
        async with Admin(address) as admin:
            assert isinstance((await admin.groups.describe(["new"]))["new"], GroupIdNotFound)

    asyncio.run(work())


def test_admin_calls_follow_a_reassignment(address):
    async def work():
        partition = TopicPartition("moved", 0)
        async with Admin(address) as admin, Producer(address) as producer:
            await admin.create_topics([NewTopic("moved", assignments={0: [1]})])
            for value in "abc":
                await producer.send_and_wait("moved", value)
            assert await admin.delete_records({partition: 1}, return_errors=True) == {partition: 1}
            await move(address, partition, [2])
            assert await admin.delete_records({partition: 2}, return_errors=True) == {partition: 2}
            await move(address, partition, [3])
            assert [one.last_sequence for one in (await admin.replicas.producers([partition]))[partition]] == [2]

    asyncio.run(work())


class TestSendOnKafka(SendConformance):
    def wait_for_brokers(self, address, topic, partitions):
        async def knows(node):
            async with broker_at(node) as broker:
                known = (await broker.request(MetadataRequest(topics=None), 12)).topics
            return (topic, partitions) in [(one.name, len(one.partitions)) for one in known]

        for node in address.split(","):
            asyncio.run(until(partial(knows, node), f"{node} knows {partitions} partitions"))


class TestTransactionsOnKafka(TransactionConformance):
    pass


def test_nothing_is_lost_when_the_leader_and_coordinator_is_killed(cluster, address):
    """Runs last, since the broker stays down."""
    partition = TopicPartition("failover", 0)
    values = [b"%d" % number for number in range(20)]

    def member(protocol):
        group = GroupSettings(group_id=protocol, group_protocol=protocol, enable_auto_commit=True)
        return Consumer(
            address, group=group, auto_offset_reset="earliest", isolation_level=IsolationLevel.READ_COMMITTED
        )

    async def read(consumer):
        found = [(await consumer.next_record(90_000)).value for _ in range(10)]
        await consumer.commit()
        return found

    async def lists_both_groups(admin):
        """A new coordinator lists no groups, and reports no error, until it has begun to load them."""
        return {"classic", "consumer"} <= {group.group_id for group in await admin.groups.list_groups()}

    async def write(producer, some):
        for value in some:
            await producer.send_and_wait("failover", value)
        await producer.commit_transaction()

    async def work():
        async with (
            Admin(address) as admin,
            Producer(address, settings=ProducerSettings(transactional_id="failover")) as producer,
            member("classic") as classic,
            member("consumer") as modern,
        ):
            await admin.create_topics(
                [NewTopic(name, assignments={0: [VICTIM, 1, 2]}) for name in ("failover", "lines")]
            )
            await admin.groups.describe(["classic"])
            for topic in ("__consumer_offsets", "__transaction_state"):
                await move(address, TopicPartition(topic, 0), [VICTIM, 1, 2])
            await producer.begin_transaction()
            await write(producer, values[:10])
            for consumer in (classic, modern):
                await consumer.subscribe("failover")
                assert await read(consumer) == values[:10]
            command = [OTTLA, "consume", "failover", "--from", "start", "-n", "20", "-b", address]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as following:
                try:
                    first = await asyncio.to_thread(following.stdout.readline)
                    await producer.begin_transaction()
                    await producer.send_and_wait("failover", values[10])
                    cluster.nodes[VICTIM].kill()
                    *reads, _, trimmed, described, _, _, _ = await asyncio.gather(
                        read(classic),
                        read(modern),
                        until(lambda: lists_both_groups(admin), "the groups are listed"),
                        admin.delete_records({partition: 1}, return_errors=True),
                        ottla(address, "groups", "describe", "classic", "--json"),
                        ottla(address, "produce", "lines", stdin=b"a\nb\n"),
                        admin.create_topic("during", replication_factor=2),
                        write(producer, values[11:]),
                    )
                    assert await asyncio.to_thread(following.wait, 60) == 0
                    assert (first + following.stdout.read()).split() == values
                finally:
                    following.kill()
            assert reads == [values[10:]] * 2
            assert trimmed == {partition: 1}
            assert json.loads(described)[0]["group"] == "classic"
            assert await ottla(address, "consume", "lines", "--from", "start", "--until", "end") == b"a\nb\n"

    asyncio.run(work())
