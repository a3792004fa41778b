"""All brokers enforce the same access rules, from the moment that a change is acknowledged."""

import asyncio

import pytest

from ottla.acls import Acl, AclFilter, Operation, Permission, Resource
from ottla.client.admin.configs import ConfigResource
from ottla.errors import MessageTooLarge, TopicAuthorizationFailed
from ottla.server.server import StartError
from tests.server.cluster.control.harness import clustered
from tests.support.batches import batch
from tests.support.polling import until

AUTHORIZING = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
DENIAL = Acl("User:ANONYMOUS", Operation.WRITE, Resource.TOPIC, "t", permission=Permission.DENY)


@clustered
async def test_a_broker_without_an_authorizer_does_not_join(nodes):
    node = await nodes.start(1, AUTHORIZING)
    with pytest.raises(StartError, match="broker 1 has an authorizer"):
        await nodes.start(2)
    await (await nodes.admin(node)).acls.create([DENIAL])
    await nodes.stop(node)
    with pytest.raises(StartError, match="the cluster has ACLs"):
        await nodes.start(2)


@clustered
async def test_a_broker_without_an_authorizer_joins_once_the_acls_are_deleted(nodes):
    node = await nodes.start(1, AUTHORIZING)
    acls = (await nodes.admin(node)).acls
    await acls.create([DENIAL])
    await acls.delete([AclFilter()])
    await nodes.stop(node)
    assert (await nodes.start(2)).control.is_member


@clustered
async def test_a_broker_that_joined_before_the_authorizer_leaves_with_the_first_acl(nodes):
    lax, strict = await nodes.start(2), await nodes.start(1, AUTHORIZING)
    assert "authorizer.class.name differs" in strict.broker.health.problems()[0].message
    assert strict.server.readiness_problems() == []
    await (await nodes.admin(strict)).acls.create([DENIAL])
    async with asyncio.timeout(60):
        assert "the cluster has ACLs" in await lax.control.failure
    assert not lax.control.is_member


@clustered
async def test_an_acknowledged_change_is_in_force_on_every_broker(nodes):
    nodes.limits |= {"metadata_poll_seconds": 600, "confirmation_seconds": 600}
    both = await nodes.start_all(2, AUTHORIZING)
    await both[0].wire.create("t", partitions=2)
    admin = await nodes.admin(both[0])

    async def codes():
        return {(await node.wire.produce("t", batch(bytes(500)), partition=node.id - 1)).error_code for node in both}

    assert await codes() == {0}
    await admin.alter_configs({ConfigResource.topic("t"): {"max.message.bytes": "100"}})
    assert await codes() == {MessageTooLarge.code}, "stale config"
    await admin.acls.create([DENIAL])
    assert await codes() == {TopicAuthorizationFailed.code}, "stale ACL"


@clustered
async def test_an_unresponsive_broker_does_not_block_a_change(nodes):
    first, second = await nodes.start_all(2, AUTHORIZING)
    admin = await nodes.admin(first)
    second.proxy.cut()
    assert await admin.acls.create([DENIAL], return_errors=True) == {DENIAL: None}
    second.proxy.restore()
    await until(lambda: len(second.broker.image.access_rules))
