"""Metadata that brokers share, and the listener on which they call each other."""

import asyncio
from dataclasses import replace

import pytest

from ottla.acls import ANONYMOUS, Acl, Operation, Permission, Resource
from ottla.client.errors import ConnectionLost
from ottla.client.network.dialer import open_connection
from ottla.client.security.sasl import SaslScram
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
)
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.write_txn_markers import WriteTxnMarkersRequest
from ottla.errors import (
    InvalidConfig,
    InvalidPartitions,
    RequestTimedOut,
    SaslAuthenticationFailed,
    TopicAuthorizationFailed,
)
from ottla.server.cluster.control.metadata_log import read_batches, read_log, write_snapshot
from tests.common.security.support import SASL, plain_login, scram_login
from tests.server.cluster.control.harness import clustered
from tests.support.acls import AUTHORIZER
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.transactions import KIP_890, WireProducer, committed, find_coordinators, retrying


@clustered
async def test_producer_ids_are_unique_and_concurrent_requests_share_a_block(nodes):
    sockets = [await node.wire.connect() for node in await nodes.start_all(3) for _ in range(5)]
    responses = await asyncio.gather(*(one.request(InitProducerIdRequest(transactional_id=None), 4) for one in sockets))
    ids = {response.producer_id for response in responses}
    assert ids == {block + number for block in (0, 1000, 2000) for number in range(5)}


@clustered
async def test_a_new_broker_starts_from_the_snapshot(nodes):
    first = await nodes.start(1, {"metadata.log.max.record.bytes.between.snapshots": "500"})
    for number in range(20):
        await first.wire.create(f"t{number}", configs={"retention.ms": str(number)})
    assert (
        await nodes.sql("select min(base_offset) > 0, (select count(*) from ottla.snapshot) from ottla.metadata")
        == "t|1"
    )
    second = await nodes.start(2, {"auto.leader.rebalance.enable": "false"})
    assert list(second.broker.image.topics()) == list(first.broker.image.topics())


@clustered
async def test_a_broker_catches_up_with_a_topic_that_was_deleted_and_created_again(nodes):
    first, second = await nodes.start_all(2)
    admin = await nodes.admin(first)
    await admin.create_topic("t", partitions=2)
    await second.wire.append("t", b"old", partition=1)
    second.proxy.cut()
    await admin.delete_topic("t")
    await first.wire.create("t", partitions=4, configs={"retention.ms": "123456"})
    second.proxy.restore()
    await until(lambda: second.led("t") == [1, 3])
    assert await second.wire.append("t", b"new", partition=1) == 0
    assert second.broker.partition("t", 1).config.retention_ms == 123456


@clustered
async def test_jafka_topics_and_more_coordinator_partitions_are_refused(nodes):
    node = await nodes.start(1)
    admin = await nodes.admin(node)
    with pytest.raises(InvalidConfig, match="cluster cannot store"):
        await admin.create_topic("t", configs={"ottla.format": "jafka"})
    await find_coordinators(node.wire)
    with pytest.raises(InvalidPartitions, match="would disagree"):
        await admin.grow_topic("__consumer_offsets", 2)


@clustered
async def test_changes_time_out_without_the_database(nodes):
    nodes.limits["change_seconds"] = 0.01
    node = await nodes.start(1)
    node.proxy.cut()
    request = CreateTopicsRequest(topics=[CreatableTopic(name="t", num_partitions=1, replication_factor=1)])
    assert (await node.wire.request(request, 7)).topics[0].error_code == RequestTimedOut.code


@clustered
async def test_acls_apply_on_all_brokers_but_not_between_them(nodes):
    users = {"ottla.scram.initial.users": "SCRAM-SHA-256=[name=admin,password=secret]"}
    first, second = await nodes.start_all(2, AUTHORIZER | users | {"allow.everyone.if.no.acl.found": "true"})
    admin = await nodes.admin(first)
    for topic in ("t", "closed"):
        await admin.create_topic(topic, partitions=2)
    no_writes = Acl(ANONYMOUS, Operation.WRITE, Resource.TOPIC, "closed", permission=Permission.DENY)
    no_peers = Acl("User:*", Operation.ALL, Resource.CLUSTER, "kafka-cluster", permission=Permission.DENY)
    await admin.acls.create([no_writes, no_peers])

    producer = await retrying(WireProducer(nodes.routed(), KIP_890).init)
    for partition in range(2):
        await retrying(producer.write, b"v", partition)
    await retrying(producer.end, True)
    await retrying(producer.init)

    assert await committed(second.wire, 1) == [b"v"]
    await second.wire.request(MetadataRequest(), 9)
    assert (await second.wire.produce("closed", batch(b"v"), partition=1)).error_code == TopicAuthorizationFailed.code
    assert list(second.broker.image.scram_users) == ["admin"]


@clustered
async def test_every_broker_closes_the_connections_of_a_deleted_user(nodes):
    deleting, other = await nodes.start_all(2, SASL)
    await plain_login(deleting.wire.peer, "bob")
    assert (await scram_login(other.wire.peer)).error_code == 0
    request = AlterUserScramCredentialsRequest(deletions=[ScramCredentialDeletion(name="alice", mechanism=1)])
    assert [row.error_code for row in (await deleting.wire.request(request, 0)).results] == [0]
    assert await other.wire.peer.is_ended()


@clustered
async def test_the_peer_listener_serves_only_inter_broker_requests_of_live_brokers(nodes):
    caller, callee = await nodes.start_all(2)
    await until(lambda: len(callee.control._keeper.watched) == 2)
    peer, lease = callee.control._peer, caller.lease.incarnation_id
    settings = caller.control.network._settings(peer, lease)

    async def connect(**changes):
        connection = await open_connection(peer.host, peer.port, replace(settings, **changes))
        nodes.cleanup.push_async_callback(connection.close)
        return connection

    def write_markers(connection):
        return connection.send(ApiKey.WRITE_TXN_MARKERS, WriteTxnMarkersRequest(), 1)

    abandoned, current = await connect(), await connect()
    assert (await write_markers(current)).markers == []
    for refused in (abandoned, await connect(authenticate=None)):
        with pytest.raises(ConnectionLost):
            await write_markers(refused)
    with pytest.raises(ConnectionLost):
        await current.send(ApiKey.METADATA, MetadataRequest(), 9)
    with pytest.raises(SaslAuthenticationFailed):
        await connect(authenticate=SaslScram(lease.hex(), "wrong", "SCRAM-SHA-256"))
    with pytest.raises(ConnectionLost, match="certificate"):
        await connect(ssl=caller.control.network._settings(caller.control._peer, lease).ssl)
    await nodes.stop(caller)
    await until(lambda: len(callee.control._keeper.watched) == 1)
    with pytest.raises(SaslAuthenticationFailed):
        await connect()


@pytest.mark.usefixtures("database_store")
@clustered
async def test_a_snapshot_spares_the_batches_of_lagging_brokers_and_a_newer_snapshot(nodes):
    node, ends = await nodes.start(1), []
    async with node.control._services.database.session().use() as connection:
        for topic in "ab":
            await node.wire.create(topic)
            ends.append(await connection.fetchval("select metadata_end from cluster"))
            await write_snapshot(connection, ends[-1], [b"state"])
        assert (await read_batches(connection, ends[0]))[0].base_offset == ends[0]
        await write_snapshot(connection, ends[0], [b"from a lagging broker"])
        assert (await read_log(connection))[0].end_offset == ends[1]
