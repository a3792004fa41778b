"""With the objects in the database, a dump or a physical copy is a complete backup however old it is."""

import asyncio
import itertools
import socket
import threading
from contextlib import closing
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from ottla.cli.common.cluster_services import existing_cluster
from ottla.errors import ProducerFenced, UnknownMemberId
from ottla.model import OFFSETS_TOPIC, TRANSACTION_TOPIC
from ottla.server.broker.metadata.lost_ids import EPOCH_MARGIN
from ottla.server.cluster.control import startup
from ottla.server.cluster.errors import NotOwner
from ottla.server.cluster.store_owner import Claimant
from ottla.server.cluster.tools.check import check_cluster
from ottla.server.server import StartError
from tests.server.cluster.control.harness import clustered
from tests.server.cluster.services import Postgres
from tests.support.group_wire import Member
from tests.support.polling import until
from tests.support.transactions import KIP_890, WireProducer, check, find_coordinators, retrying

DATABASE = "ottla.cluster.database"
KEYS, PARTITIONS = 1000, 2
EAGER = {
    "ottla.cluster.delete.delay.ms": "0",
    "ottla.cluster.inline.bytes.per.second": "500000",
    "log.initial.task.delay.ms": "0",
    "log.cleaner.backoff.ms": "100",
}


class Rounds:
    """Each transaction sets all keys to its number. Every third is aborted."""

    def __init__(self):
        self.committed, self.should_stop = 0, threading.Event()

    def write(self, address):
        producer = start_producer(address)
        for number in itertools.takewhile(lambda _: not self.should_stop.wait(0.05), itertools.count(1)):
            producer.begin_transaction()
            for key in range(KEYS):
                producer.produce("table", b"%300d" % number, b"%d" % key, partition=key % PARTITIONS)
            assert producer.flush(60) == 0
            if number % 3:
                producer.commit_transaction(60)
                self.committed = number
            else:
                producer.abort_transaction(60)


def start_producer(address):
    producer = Producer({"bootstrap.servers": address, "transactional.id": "rounds", "log_level": 0})
    producer.init_transactions(60)
    producer.list_topics("table", 60)
    return producer


def read_table(address):
    start_producer(address)  # ends the transaction that the dump interrupted
    settings = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
    table, ended = {}, set()
    with closing(Consumer({"bootstrap.servers": address, **settings})) as consumer:
        consumer.assign([TopicPartition("table", number, 0) for number in range(PARTITIONS)])
        while len(ended) < PARTITIONS:
            record = consumer.poll(60)
            if record.error():
                assert record.error().code() == KafkaError._PARTITION_EOF
                ended.add(record.partition())
            else:
                table[int(record.key())] = int(record.value())
    return table


def dump(nodes):
    return nodes.postgres.copy_database(nodes.services[DATABASE])


def physical_copy(nodes):
    """A base backup whose recovery ends at an arbitrary point of the log, as in a point-in-time restore."""
    copy = nodes.cleanup.enter_context(Postgres(primary=nodes.postgres))
    copy.promote()
    return nodes.services[DATABASE].replace(f":{nodes.postgres.port}/", f":{copy.port}/")


@pytest.mark.parametrize("back_up", [dump, pytest.param(physical_copy, marks=pytest.mark.soak)])
@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_backup_under_load_is_complete_after_all_its_objects_were_deleted(nodes, back_up):
    async def has_deleted_all():
        assert not writing.done(), writing.result()
        return not dumped & set((await nodes.sql("select distinct object_key from ottla.chunk")).split())

    nodes.limits["collection_seconds"] = 0
    first, _ = await nodes.start_all(2, EAGER)
    configs = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20), "min.cleanable.dirty.ratio": "0"}
    await first.wire.create("table", partitions=PARTITIONS, configs=configs)
    rounds, original = Rounds(), nodes.services[DATABASE]
    writing = asyncio.create_task(asyncio.to_thread(rounds.write, first.server.address))
    try:
        await until(lambda: nodes.sql("select 1 from ottla.partition where cleaned_to > 0"), "compaction")
        unfinished = first.control._services.object_key(first.control.metadata.lease_id, 10**9)
        await nodes.sql(f"insert into ottla.chunk values ('{unfinished}', 0, 'an upload in progress')")
        acknowledged = rounds.committed
        restored = await asyncio.to_thread(back_up, nodes)
        nodes.services = nodes.services | {DATABASE: restored}
        dumped = set((await nodes.sql("select object_key from ottla.segment")).split())
        await nodes.sql("update ottla.lease set timeout_ms = 200")  # shortens the wait for the dumped leases
        nodes.services = nodes.services | {DATABASE: original}
        await until(has_deleted_all, "the deletion of the dumped segments")
    finally:
        rounds.should_stop.set()
        await writing
    await nodes.start(3)  # a later epoch and block of producer ids
    used_id, used_epoch = first.broker.metadata.view.next_producer_id, await newest_epoch(nodes)
    for node in list(nodes.running):
        await nodes.crash(node)

    nodes.services = nodes.services | {DATABASE: restored}
    assert dumped and not (await nodes.tool(check_cluster, lambda _: lambda _: None, is_deep=True)).findings
    node = await nodes.start(4)
    assert node.broker.metadata.view.next_producer_id > used_id and await newest_epoch(nodes) > used_epoch
    table = await asyncio.to_thread(read_table, node.server.address)
    (number,) = set(table.values())
    assert len(table) == KEYS and number % 3 and acknowledged <= number < rounds.committed
    assert not await nodes.sql("select 1 from ottla.inheritance"), "expired objects would be kept for a week"


@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_broker_that_keeps_failing_to_start_skips_ids_once(nodes):
    node = await nodes.start(1)
    await node.wire.create("orders")
    await nodes.stop(node)
    nodes.services = nodes.services | {DATABASE: await asyncio.to_thread(dump, nodes)}
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for _ in range(3):
            with pytest.raises(StartError, match="listen"):
                await nodes.start(1, {"listeners": f"PLAINTEXT://127.0.0.1:{taken.getsockname()[1]}"})
    assert await newest_epoch(nodes) // EPOCH_MARGIN == 1


@pytest.mark.parametrize("event", ["dump", "accept-loss", "move", pytest.param("failover", marks=pytest.mark.soak)])
@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_restore_fences_members_and_transactions_but_a_move_or_failover_does_not(nodes, event):
    settings = {
        "group.initial.rebalance.delay.ms": "0",
        "offsets.topic.num.partitions": "3",
        "transaction.state.log.num.partitions": "3",
    }
    node = await nodes.start(1, settings)
    await node.wire.create("t")
    await retrying(find_coordinators, node.wire)
    await make_epochs_unequal(nodes, node, settings)
    members = await join_a_group_in_each_shard(node)
    producer = await retrying(WireProducer(node.wire, KIP_890).init)
    await retrying(producer.write, b"old")
    if event == "accept-loss":  # the broker keeps running, with its block of producer ids
        lease_id = node.control.metadata.lease_id
        await nodes.accept_loss()
        await until(lambda: node.control.metadata.lease_id != lease_id and node.led("t"))
    else:
        await (nodes.stop(node) if event == "move" else nodes.crash(node))  # a backup has the leases of running brokers
        copy = await asyncio.to_thread(physical_copy if event == "failover" else dump, nodes)
        nodes.services = nodes.services | {DATABASE: copy}
        await nodes.sql("update ottla.lease set timeout_ms = 200")
        node = await nodes.start(1, settings)
    producer.connection = await node.wire.connect()

    async def commit_offset(member):
        member.peer = await node.wire.connect()
        check(await member.commit("t", 0, 1))

    if event in ("move", "failover"):
        for member in members:
            await retrying(commit_offset, member)
        await retrying(producer.end, commit=True)
        return
    for member in members:
        with pytest.raises(UnknownMemberId):
            await retrying(commit_offset, member)
    with pytest.raises(ProducerFenced):
        await retrying(producer.end, commit=True)
    successor = await retrying(WireProducer(producer.connection, KIP_890).init)
    await retrying(successor.write, b"new")
    members = await join_a_group_in_each_shard(node)
    await nodes.stop(node)
    node = await nodes.start(2, settings)  # the next leader keeps the clients that came after the restore
    successor.connection = await node.wire.connect()
    for member in members:
        await retrying(commit_offset, member)
    await retrying(successor.end, commit=True)


async def make_epochs_unequal(nodes, node, settings):
    """Move the first shard of each coordinator to another broker and back, several times."""
    other = await nodes.start(3, settings | {"auto.leader.rebalance.enable": "false"})
    for topic, leader in itertools.product((OFFSETS_TOPIC, TRANSACTION_TOPIC), [other, node] * 3):
        await nodes.move(topic, leader)
    await nodes.stop(other)
    first, *others = (one.leader_epoch for one in node.broker.partitions_of(OFFSETS_TOPIC))
    assert first > max(others) + 3, "a restart must not make up the difference"


async def join_a_group_in_each_shard(node):
    """The hashes of the groups' ids are consecutive."""
    members = [await Member.connect(node.wire, group_id=name, session_timeout_ms=600_000) for name in "abc"]
    for member in members:
        check(await member.join())
        await member.sync()
    return members


async def newest_epoch(nodes):
    return int(await nodes.sql("select max(leader_epoch) from ottla.partition"))


async def restore_after_a_crash(nodes):
    node = await nodes.start(1)
    await node.wire.create("orders")
    await nodes.crash(node)
    nodes.services = nodes.services | {DATABASE: await asyncio.to_thread(dump, nodes)}
    await nodes.sql("update ottla.lease set timeout_ms = 1")


def begin_startup(services):
    return startup.rule_out_copy(services, services.database.session())


@pytest.mark.usefixtures("database_store")
@clustered
async def test_ids_are_skipped_only_once_no_broker_of_the_backup_can_commit(nodes, monkeypatch):
    await restore_after_a_crash(nodes)
    with monkeypatch.context() as patch:
        patch.setattr(startup, "find_silent_leases", AsyncMock(return_value=set()))
        await nodes.tool(begin_startup)
    assert await newest_epoch(nodes) < EPOCH_MARGIN
    await nodes.tool(begin_startup)
    assert await newest_epoch(nodes) >= EPOCH_MARGIN
    assert await nodes.sql("select bool_and(fenced) from ottla.lease") == "t"


@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_backup_without_its_objects_fences_its_brokers_and_holds_unknown_objects(nodes, tmp_path):
    async def put_unknown(services):
        await services.store.put(key := services.object_key(uuid4(), 0), b"records")
        return key

    (tmp_path / "store").mkdir()
    nodes.services["ottla.cluster.store"] = (tmp_path / "store").as_uri()
    await restore_after_a_crash(nodes)
    key = await nodes.tool(put_unknown)
    await nodes.tool(begin_startup)
    assert await nodes.sql("select bool_and(fenced) from ottla.lease") == "t"
    assert await nodes.sql(f"select since > now() + '6 days' from ottla.garbage where object_key = '{key}'") == "t"


@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_backup_is_refused_if_its_original_makes_a_claim_while_its_leases_run_out(nodes, tmp_path, monkeypatch):
    async def claim_meanwhile(_):
        async with existing_cluster(original) as services:
            await Claimant(services, services.database.session(), 0).claim()
        return set()

    (tmp_path / "store").mkdir()
    original = nodes.services = nodes.services | {"ottla.cluster.store": (tmp_path / "store").as_uri()}
    await restore_after_a_crash(nodes)
    monkeypatch.setattr(startup, "find_silent_leases", claim_meanwhile)
    with pytest.raises(NotOwner):
        await nodes.tool(begin_startup)
