"""Our client and command line on three Apache Kafka nodes that restart, crash, freeze and lose records."""

import asyncio
import itertools
import json
import os
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import AsyncExitStack

import pytest

from ottla.client import (
    Admin,
    ClusterSettings,
    Consumer,
    FetchSettings,
    GroupSettings,
    Producer,
    ProducerSettings,
    TopicPartition,
    sync,
)
from ottla.client.admin import NewTopic
from ottla.client.admin.replicas import Election
from ottla.errors import KafkaError
from tests.interop.brokers import OTTLA, KafkaCluster
from tests.support.polling import until
from tests.support.process import ServerProcess

pytestmark = [
    pytest.mark.suites,
    pytest.mark.skipif(os.environ.get("OTTLA_INTEROP_BROKER") == "kafka", reason="both passes would run it on Kafka"),
]

SELECTOR = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"
PATIENT = ClusterSettings(api_timeout_ms=300_000)
"""A node can take more than the default minute to start on a busy machine."""
FORMAT = "%p %o %s\n"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with KafkaCluster(tmp_path_factory.mktemp("kafka"), SELECTOR, "broker.rack=rack-{node_id}") as started:
        yield started


class History:
    """What writers were promised and what readers got. A record is a partition, an offset and a value."""

    def __init__(self):
        self.acknowledged = []
        self.read = defaultdict(list)

    def check(self, log):
        """Compare with the records that the topic holds in the end. A value is a writer's name and a serial number."""
        assert not set(self.acknowledged) - set(log), "acknowledged records are lost or have moved"
        assert len({value for _, _, value in log}) == len(log), "records are stored twice"
        serials = defaultdict(list)
        for partition, _, value in sorted(log):
            writer, serial = value.split("-")
            serials[partition, writer].append(int(serial))
        assert all(one == sorted(one) for one in serials.values()), "records are reordered"
        for reader, records in self.read.items():
            assert set(records) == set(log), f"{reader} has skipped or invented records"
            reached = defaultdict(int)
            for partition, offset, _ in records:  # a member that lost its partitions may repeat records
                assert offset <= reached[partition], f"{reader} has jumped to offset {offset} of partition {partition}"
                reached[partition] = offset + 1
        assert len(self.read["assigned"]) == len(log), "a consumer without a group has repeated records"


def parse(text):
    lines = (line.split() for line in text.splitlines(keepends=True) if line.endswith("\n"))
    return [(int(partition), int(offset), value) for partition, offset, value in lines]


async def ottla(cluster, *words, stdin="", seconds=150, status=0):
    arguments = [OTTLA, *words, "-b", cluster.address]
    done = await asyncio.to_thread(
        subprocess.run, arguments, input=stdin, capture_output=True, text=True, timeout=seconds
    )
    assert done.returncode == status, (words, done.stderr)
    return done


async def wait_for_topic(admin, name, condition, what):
    async def holds():
        return all(map(condition, (await admin.describe_topic(name)).partitions))

    await until(holds, what, seconds=150, ignoring=KafkaError)


async def create(admin, topic):
    async def has_three_brokers():
        return len((await admin.describe_cluster()).brokers) == 3

    await until(has_three_brokers, ignoring=KafkaError)
    await admin.create_topics([topic])
    await wait_for_topic(admin, topic.name, lambda row: row.leader >= 0, "leaders")


async def write(cluster, history, stop):
    async with Producer(cluster.address, settings=ProducerSettings(delivery_timeout_ms=300_000)) as producer:
        deliveries = []
        while not stop.is_set():
            value = f"client-{len(deliveries)}"
            deliveries.append((value, await producer.enqueue("events", value.encode(), partition=len(deliveries) % 3)))
            await asyncio.sleep(0.1)
        for value, delivery in deliveries:
            stored = await delivery
            history.acknowledged.append((stored.partition, stored.offset, value))


async def read(consumer, records):
    async for record in consumer:
        records.append((record.partition, record.offset, record.value.decode()))


def restart(node):
    node.stop()
    yield
    node.start()


def crash(node):
    node.kill()
    yield
    node.start()


def freeze(node):
    node.server.process.send_signal(signal.SIGSTOP)
    yield
    node.server.process.send_signal(signal.SIGCONT)


FAULTS = ((restart, 2), (restart, 3), (restart, 1), (crash, 3), (freeze, 2))


async def disturb(cluster, admin):
    """Take each node away, and write with the command line meanwhile. Node 1 is the only controller."""
    serials = itertools.count()
    for fault, node_id in FAULTS:
        steps = fault(cluster.nodes[node_id])
        await asyncio.to_thread(next, steps)
        lines = "".join(f"cli-{next(serials)}\n" for _ in range(5))
        producing = asyncio.create_task(ottla(cluster, "produce", "events", stdin=lines))
        if node_id != 1:  # without the controller there is neither a failover nor a new producer id
            await producing
            await wait_for_topic(admin, "events", lambda row, gone=node_id: gone not in row.isr, "the failover")
        await asyncio.to_thread(next, steps, None)
        await wait_for_topic(admin, "events", lambda row: len(row.isr) == 3, f"the return of node {node_id}")
        await producing
        await admin.replicas.elect_leaders()
    return next(serials)


def test_no_record_is_lost_skipped_or_stored_twice_while_nodes_fail(cluster, tmp_path):
    history, output = History(), tmp_path / "consumed"
    readers = {
        "assigned": (None, "rack-3"),
        "classic": (GroupSettings(group_id="classic", enable_auto_commit=True), ""),
        "consumer": (GroupSettings(group_id="consumer", group_protocol="consumer", enable_auto_commit=True), "rack-2"),
    }

    async def start_readers(stack, tasks):
        consumers = {}
        for name, (group, rack) in readers.items():
            settings = FetchSettings(client_rack=rack, auto_offset_reset="earliest")
            consumer = Consumer(cluster.address, group=group, settings=settings, cluster=PATIENT)
            await stack.enter_async_context(consumer)
            await (consumer.subscribe("events") if group else consumer.assign_topics("events"))
            tasks.create_task(read(consumer, history.read[name]))
            consumers[name] = consumer
        command = [OTTLA, "consume", "events", "-g", "cli", "--format", FORMAT, "-b", cluster.address]
        stdout = stack.enter_context(output.open("wb"))
        return consumers["assigned"], stack.enter_context(ServerProcess(command, tmp_path / "stderr", stdout=stdout))

    async def work():
        async with Admin(cluster.address) as admin, asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
            replicas = {0: [1, 2, 3], 1: [2, 3, 1], 2: [3, 1, 2]}
            await create(admin, NewTopic("events", assignments=replicas, configs={"min.insync.replicas": "2"}))
            assigned, command = await start_readers(stack, tasks)
            stop = asyncio.Event()
            writing = tasks.create_task(write(cluster, history, stop))
            first = assigned._subscription.state(TopicPartition("events", 0))
            await until(lambda: first.preferred_replica == 3, "reading from a follower")
            written_by_command = await disturb(cluster, admin)
            await until(lambda: first.preferred_replica == 3, "reading from the follower again")
            stop.set()
            await writing
            log = parse((await ottla(cluster, "consume", "events", "--until", "end", "--format", FORMAT)).stdout)
            assert len(log) == len(history.acknowledged) + written_by_command

            def have_read_all():
                history.read["command line"] = parse(output.read_text())
                return all(len(set(records)) >= len(log) for records in history.read.values())

            await until(have_read_all, "all readers reach the end")
            command.check_running()
            history.check(log)

    asyncio.run(work())


def test_process_finishes_each_key_in_order_while_members_change_and_a_node_crashes(cluster):
    """Each group begins with an asyncio member, which a blocking one joins and later replaces."""
    protocols, written = ("classic", "consumer"), defaultdict(list)
    finished = {protocol: [] for protocol in protocols}
    partitions = [TopicPartition("jobs", number) for number in range(3)]

    def member(kind, protocol):
        group = GroupSettings(
            group_id=f"jobs-{protocol}", group_protocol=protocol, auto_commit_interval_ms=500, enable_auto_commit=True
        )
        return kind(cluster.address, group=group, auto_offset_reset="earliest")

    async def in_tasks(consumer, done):
        async def handle(record):
            await asyncio.sleep(record.offset % 7 / 50)
            done.append(record)

        await consumer.subscribe("jobs")
        await consumer.process(handle, concurrency=16)

    def in_threads(consumer, done):
        def handle(record):
            time.sleep(record.offset % 7 / 50)
            done.append(record)

        consumer.subscribe("jobs")
        consumer.process(handle, concurrency=16)

    async def write(stop):
        async with Producer(cluster.address, settings=ProducerSettings(delivery_timeout_ms=300_000)) as producer:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                written[b"%d" % (number % 20)].append(b"%d" % number)
                await producer.enqueue("jobs", b"%d" % number, key=b"%d" % (number % 20))
                await asyncio.sleep(0.02)

    async def check_commits(admin, protocol):
        """Return the number of committed records, all of which must be finished."""
        committed = await admin.groups.committed(f"jobs-{protocol}")
        done = {(record.partition, record.offset) for record in list(finished[protocol])}
        assert all((one.partition, offset) in done for one in committed for offset in range(committed[one].offset))
        return sum(one.offset for one in committed.values())

    async def wait_for_commits(admin, count):
        async def are_reached():
            return min([await check_commits(admin, protocol) for protocol in protocols]) >= count

        await until(are_reached, f"{count} records are committed", seconds=200, ignoring=KafkaError)

    async def work():
        async with Admin(cluster.address) as admin, asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
            await create(admin, NewTopic("jobs", assignments={0: [1, 2, 3], 1: [2, 3, 1], 2: [3, 1, 2]}))
            stop = asyncio.Event()
            writing = tasks.create_task(write(stop))
            first = [await stack.enter_async_context(member(Consumer, protocol)) for protocol in protocols]
            for consumer, protocol in zip(first, protocols, strict=True):
                tasks.create_task(in_tasks(consumer, finished[protocol]))
            await wait_for_commits(admin, 100)
            for protocol in protocols:
                second = stack.enter_context(member(sync.Consumer, protocol))
                tasks.create_task(asyncio.to_thread(in_threads, second, finished[protocol]))
            await until(lambda: all(0 < len(one.assignment) < len(partitions) for one in first), seconds=100)
            await asyncio.to_thread(cluster.nodes[2].kill)
            await wait_for_commits(admin, sum(map(len, written.values())) + 100)
            await asyncio.gather(*(consumer.close() for consumer in first), asyncio.to_thread(cluster.nodes[2].start))
            stop.set()
            await writing
            await wait_for_commits(admin, sum(map(len, written.values())))
            await wait_for_topic(admin, "jobs", lambda row: len(row.isr) == 3, "the return of node 2")

    asyncio.run(work())
    for records in finished.values():
        by_key = defaultdict(dict)  # a record may be repeated, but its first completion is in order
        for record in records:
            by_key[record.key].setdefault(record.value)
        assert {key: list(values) for key, values in by_key.items()} == written


def test_no_record_is_skipped_after_an_unclean_election(cluster, caplog):
    partition, new = TopicPartition("unclean", 0), [f"new-{number}" for number in range(8)]
    consume = ("consume", "unclean", "-g", "unclean", "--until", "end")

    async def produce(*values):
        await ottla(cluster, "produce", "unclean", "-p", "0", stdin="".join(f"{value}\n" for value in values))

    async def read_to_end(consumer):
        return [record.value.decode() async for record in consumer.records(until_end=True)]

    async def work():
        async with (
            Admin(cluster.address) as admin,
            Consumer(cluster.address, cluster=PATIENT, auto_offset_reset="earliest") as caught_up,
            Consumer(cluster.address, cluster=PATIENT, auto_offset_reset="earliest") as busy,
            Consumer(cluster.address, cluster=PATIENT, auto_offset_reset="latest") as waiting,
        ):
            await create(admin, NewTopic("unclean", assignments={0: [2, 3]}))
            await produce("kept")
            assert (await ottla(cluster, *consume)).stdout == "kept\n"  # creating the offsets topic needs all nodes
            await asyncio.to_thread(cluster.nodes[3].stop)
            await produce(*["lost"] * 4)
            for consumer in (caught_up, busy, waiting):
                await consumer.assign([partition])
            assert await read_to_end(caught_up) == ["kept", *["lost"] * 4]
            assert (await ottla(cluster, *consume)).stdout == "lost\n" * 4
            assert await waiting.position(partition) == 5
            await until(lambda: busy.high_watermark(partition) == 5, "the prefetch")

            await asyncio.to_thread(cluster.nodes[2].stop)
            await wait_for_topic(admin, "unclean", lambda row: row.leader < 0, "the partition goes offline")
            for verb, status in (("describe", 0), ("offsets", 1)):
                done = await ottla(cluster, "topics", verb, "unclean", "--json", seconds=45, status=status)
                assert json.loads(done.stdout)
                assert "without a leader: unclean-0" in done.stderr

            await asyncio.to_thread(cluster.nodes[3].start)

            async def is_elected():
                return await admin.replicas.elect_leaders([partition], Election.UNCLEAN) == {partition: None}

            await until(is_elected, "the unclean election")
            await produce(*new)
            for consumer in (caught_up, busy, waiting):
                values = []
                while values[-1:] != new[-1:]:
                    values.append((await consumer.next_record(90_000)).value.decode())
                assert values[-len(new) :] == new
            done = await ottla(cluster, *consume)
            assert done.stdout.split() == new
            assert "lacks offsets 1 to 4" in done.stderr

    asyncio.run(work())
    assert caplog.text.count("lacks offsets 1 to 4") == 3
