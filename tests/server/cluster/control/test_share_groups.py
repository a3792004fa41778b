"""A share group whose three owners are on three brokers."""

import asyncio

from ottla.client import ShareConsumer
from ottla.errors import KafkaStorageError
from ottla.model import OFFSETS_TOPIC
from ottla.server.broker.metadata.topic_names import SHARE_GROUP_STATE_TOPIC
from tests.server.cluster.control.harness import clustered
from tests.support.polling import until
from tests.support.share import ACCEPT, REJECT, SETTINGS, Queue


async def three_owners(nodes, settings=None):
    groups = await nodes.start(1, SETTINGS)
    queue = await Queue.create(groups.wire, settings)
    await queue.add(4)
    leader, store = await asyncio.gather(nodes.start(2, SETTINGS), nodes.start(3, SETTINGS))
    for topic, node in ((OFFSETS_TOPIC, groups), ("q", leader), (SHARE_GROUP_STATE_TOPIC, store)):
        await nodes.move(topic, node)
    return queue, groups, leader, store


@clustered
async def test_work_continues_when_the_share_coordinator_and_the_leader_fail(nodes):
    queue, groups, leader, store = await three_owners(nodes, {"errors.deadletterqueue.topic.name": "dlq.q"})
    await groups.wire.create("dlq.q", configs={"errors.deadletterqueue.group.enable": "true"})
    await nodes.move("dlq.q", groups)
    assert await queue.delete() is None
    assert not (await queue.reset({0: 0})).error_code
    async with ShareConsumer(groups.server.address, group="q") as consumer:
        await consumer.subscribe("q")
        await consumer.reject(*await consumer.next_batch(30_000, max_records=1))
        await until(lambda: groups.broker.partition("dlq.q", 0).offsets().high_watermark)
        released, accepted, _ = await consumer.next_batch(30_000)
        await consumer.release(released)

        await nodes.crash(store)
        await asyncio.gather(consumer.accept(accepted), nodes.expire(store))
        assert await queue.progress() == {0: (1, 2)}
        await nodes.crash(leader)
        await nodes.expire(leader)

        records = await consumer.next_batch(30_000)
        assert ([record.offset for record in records], records[0].delivery_count) == ([1, 3], 2)
        await consumer.accept(*records)
    assert await queue.progress() == {0: (4, 0)}


@clustered
async def test_an_old_share_leader_cannot_write(nodes, monkeypatch):
    queue, successor, old, _ = await three_owners(nodes)
    stale, delayed = await queue.worker("a", old.wire), asyncio.Queue()
    assert await stale.fetch(max_wait_ms=8000) == [(0, 3, 1)]
    send = old.broker.peers.share_state
    monkeypatch.setattr(old.broker.peers, "share_state", lambda call, reply: delayed.put_nowait(call))
    acknowledging = asyncio.create_task(stale.ack((0, 3, ACCEPT)))
    write = await delayed.get()
    await nodes.move("q", successor)
    assert await acknowledging == await stale.fetch() == "NOT_LEADER_OR_FOLLOWER"
    assert stale.rows[0].current_leader.leader_id == successor.id
    assert await (await queue.worker("b")).fetch(max_wait_ms=8000) == [(0, 3, 1)]

    result = asyncio.Future()
    send(write, result.set_result)
    await result
    assert await queue.progress() == {0: (0, 4)}, "the old leader finished records that another member holds"
    assert result.result().name == "FENCED_LEADER_EPOCH"


@clustered
async def test_a_dead_letter_that_another_broker_refuses_is_written_again(nodes, monkeypatch):
    def refuse(*arguments):
        monkeypatch.setattr(node.broker.peers, "produce", produce)
        arguments[-1](KafkaStorageError("the disk is full"))

    node = await nodes.start(1, SETTINGS)
    await node.wire.create("dlq.q", configs={"errors.deadletterqueue.group.enable": "true"})
    queue = await Queue.create(node.wire, {"errors.deadletterqueue.topic.name": "dlq.q"})
    await queue.add(1)
    worker = await queue.worker()
    await worker.fetch(max_wait_ms=8000)
    produce = node.broker.peers.produce
    monkeypatch.setattr(node.broker.peers, "produce", refuse)
    await worker.ack((0, 0, REJECT))
    await queue.finished()
    assert await node.wire.bounds("dlq.q") == (0, 1)
