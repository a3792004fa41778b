"""The coordinator and a partition's leader decide on the facts after a wait, and not on those before it."""

import asyncio

import pytest

from ottla import errors
from ottla.acls import ANONYMOUS, Acl, Operation, Resource
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.server.broker.transactions import shard as shard_module
from tests.server.broker.transactions.harness import PARTITIONS, deliver, on_simulated_broker
from tests.support.acls import AUTHORIZER
from tests.support.batches import batch
from tests.support.group_wire import Member
from tests.support.transactions import KIP_98, KIP_890, PROTOCOLS, WireProducer, committed
from tests.support.turns import start
from tests.support.wire import Peer, produce_request

both_protocols = pytest.mark.parametrize("protocol", PROTOCOLS)
ONE_SHARD = {"transaction.state.log.num.partitions": "1"}
HOUR_MS = "3600000"


async def during_verification(broker, write, change):
    """Make a change while the coordinator's approval of a write is on its way. Return the write's result or error."""
    approvals = asyncio.Queue()
    broker.on_verify = lambda call, reply, _: call(lambda result: approvals.put_nowait((reply, result)))
    writing = asyncio.gather(write, return_exceptions=True)
    reply, result = await approvals.get()
    broker.on_verify = deliver
    await change(broker)
    reply(result)
    return (await writing)[0]


async def recreate_topic(broker):
    await broker.wire.request(DeleteTopicsRequest(topic_names=["t"], timeout_ms=5000), 5)
    await broker.wire.create("t", partitions=PARTITIONS)


async def forbid_writes(broker):
    """Everything is allowed on a topic only as long as it has no ACL."""
    acl = Acl(ANONYMOUS, Operation.READ, Resource.TOPIC, "t")
    start(broker.server.broker.administration.create_acls([acl]), lambda _: None)
    await asyncio.sleep(0.1)


async def use_up_space(broker):
    def refuse(partition, config, size_bytes):
        raise errors.OutOfSpace("no room")

    broker.server.broker.space.add_guard(refuse)


@both_protocols
@pytest.mark.parametrize(
    ("change", "error"),
    [
        (recreate_topic, errors.NotLeaderOrFollower),
        (forbid_writes, errors.TopicAuthorizationFailed),
        (use_up_space, errors.KafkaStorageError),
    ],
)
@on_simulated_broker(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"})
async def test_a_batch_is_refused_for_a_change_during_its_verification(broker, protocol, change, error):
    producer = await broker.producer(protocol)
    assert isinstance(await during_verification(broker, producer.write(b"late"), change), error)
    assert await broker.wire.bounds("t") == (0, 0)


@on_simulated_broker()
async def test_a_topic_that_is_created_during_the_verification_gets_no_unverified_batch(broker):
    """No coordinator would know of that batch, so no marker would ever end its transaction."""
    producer = await broker.producer(KIP_890)
    records = batch(b"v", producer=(*producer.identity, 0), is_transactional=True)
    request = produce_request({"t": {0: records}, "new": {0: records}}, transactional_id="x")
    response = await during_verification(
        broker, producer.connection.request(request, 12), lambda _: broker.wire.create("new")
    )
    codes = [topic.partition_responses[0].error_code for topic in response.responses]
    assert (codes, await broker.wire.bounds("new")) == ([0, errors.NotEnoughReplicas.code], (0, 0))


@both_protocols
@on_simulated_broker()
async def test_a_topic_that_is_recreated_during_the_verification_gets_no_offset_of_the_old_one(broker, protocol):
    producer = await broker.producer(protocol)
    error = await during_verification(broker, producer.send_offset(5), recreate_topic)
    await producer.end(True)
    assert (type(error), await producer.stable_offset()) == (errors.UnknownTopicOrPartition, -1)


@both_protocols
@on_simulated_broker()
async def test_a_member_that_leaves_during_the_verification_commits_no_offset(broker, protocol):
    producer = await broker.producer(protocol)
    member = Member(await Peer.connect(broker.address), group_id="x")
    broker.sockets.append(member.peer)
    assert await member.join() == 0
    await member.sync()
    write = producer.send_offset(
        5, member_id=member.member_id, generation_id_or_member_epoch=member.joined.generation_id
    )
    error = await during_verification(broker, write, lambda _: member.leave())
    await producer.end(True)
    assert (type(error), await producer.stable_offset()) == (errors.UnknownMemberId, -1)


@on_simulated_broker()
async def test_of_two_producers_that_wait_for_a_first_producer_id_the_second_succeeds_the_first(broker):
    producers = await asyncio.gather(*(WireProducer(broker.connect(), KIP_98).init() for _ in range(2)))
    (first_id, first_epoch), (second_id, second_epoch) = sorted(producer.identity for producer in producers)
    assert (second_id, second_epoch) == (first_id, first_epoch + 1)


def shard_of(broker):
    return broker.server.broker.transactions.shards.for_key("any")


async def between_two_timeouts(broker):
    """Let two transactions time out, and abort the first. Returns the second's producer, and the remaining steps."""
    first, second = [await broker.producer(KIP_98, name, timeout_ms=10_000) for name in "ab"]
    await first.write(b"timed out", partition=1)
    await second.write(b"late, but committed")
    await asyncio.sleep(11)

    aborting = shard_of(broker)._abort_timed_out()
    next(aborting)
    assert (await first.describe()).transaction_state in ("PrepareAbort", "CompleteAbort")
    return second, aborting


@on_simulated_broker(ONE_SHARD | {"transaction.abort.timed.out.transaction.cleanup.interval.ms": HOUR_MS})
async def test_a_transaction_that_begins_between_two_timeouts_is_not_aborted_for_its_predecessor(broker):
    second, aborting = await between_two_timeouts(broker)
    await second.end(True)
    await second.write(b"new")
    start(aborting, lambda _: None)
    await second.end(True)
    assert await committed(broker.wire) == [b"late, but committed", b"new"]


@on_simulated_broker(ONE_SHARD | {"transaction.abort.timed.out.transaction.cleanup.interval.ms": HOUR_MS})
async def test_a_producer_that_commits_between_two_timeouts_is_not_fenced(broker):
    second, aborting = await between_two_timeouts(broker)
    await second.end(True)
    start(aborting, lambda _: None)
    await second.write(b"new")
    await second.end(True)
    assert await committed(broker.wire) == [b"late, but committed", b"new"]


@on_simulated_broker(ONE_SHARD | {"transactional.id.expiration.ms": "5000"})
async def test_an_id_that_is_used_between_two_steps_of_the_expiry_stays(broker, monkeypatch):
    monkeypatch.setattr(shard_module, "RECORDS_PER_STEP", 1)
    idle, returning = [await broker.producer(KIP_98, name) for name in "ab"]
    await asyncio.sleep(6)

    expiring = shard_of(broker)._expire_ids()
    next(expiring)
    with pytest.raises(errors.TransactionalIdNotFound):
        await idle.describe()
    await returning.write(b"value")
    start(expiring, lambda _: None)
    await returning.end(True)
    assert await committed(broker.wire) == [b"value"]
