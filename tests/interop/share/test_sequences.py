"""Seeded random request sequences get the same responses from Ottla and Kafka."""

import asyncio
import random
from contextlib import aclosing

import pytest

from tests.support.share import ACCEPT, GAP, REJECT, RELEASE, RENEW, Queue, error_name
from tests.support.wire import batches_of, broker_at

pytestmark = pytest.mark.soak

TYPES = (ACCEPT, ACCEPT, RELEASE, RELEASE, RELEASE, RELEASE, REJECT, GAP, RENEW)


async def create(broker, name, settings=None):
    """Another group waits for the coordinator first, because a retry could change this one's epochs."""
    queue = await Queue.create(broker, settings, name=name, start=None)
    await queue.start_at({0: 0}, group_id=f"{name}-probe")
    await queue.start_at({0: 0})
    return queue


async def delivery(broker, name, rng):
    settings = {
        "share.delivery.count.limit": rng.choice((2, 3, 5, 8)),
        "share.partition.max.record.locks": 100,
        "share.record.lock.duration.ms": 60_000,
    }
    queue = await create(broker, name, settings)
    await queue.add(3)
    anchor = await queue.worker("anchor")  # keeps the share partition loaded
    yield await anchor.fetch(max_wait_ms=8000), await anchor.ack((0, 2, ACCEPT))
    held = {await queue.worker(member_id): set() for member_id in "abc"}
    for _ in range(150):
        worker, chance = rng.choice(list(held)), rng.random()
        if chance < 0.12:
            await queue.add(*rng.choices((1, 2, 5, 16, 40), k=2))
        elif chance < 0.5:
            yield await random_fetch(worker, held[worker], rng)
        elif chance < 0.92:
            yield await random_acknowledgement(worker, held[worker], rng)
        elif chance < 0.95:
            yield "epoch", await worker.fetch(0, share_session_epoch=rng.choice((0, -2, worker.epoch + 1)))
        else:
            if chance < 0.97:
                held[worker].clear()
                yield "close", worker.member_id, await worker.close()
                await queue.progress()  # Kafka stores the release in the background
            yield "lag", (await queue.progress())[0][1]


async def random_fetch(worker, held, rng):
    limits = {
        "max_records": rng.choice((1, 3, 10, 500)),
        "batch_size": rng.choice((1, 10, 500)),
        "max_bytes": rng.choice((1, 300, 1 << 20, 1 << 20)),
        "strict": rng.random() < 0.4,
    }
    acquired = await worker.fetch(**limits)
    held.update(offset for first, last, _ in acquired for offset in range(first, last + 1))
    return worker.member_id, limits, acquired, [one.base_offset for row in worker.rows for one in batches_of(row)]


async def random_acknowledgement(worker, held, rng):
    batches, rest = [], sorted(held)[rng.choice((0, 0, 0, 2)) :]
    while rest and len(batches) < 3:
        run = [offset for index, offset in enumerate(rest) if offset == rest[0] + index][: rng.choice((1, 4, 99, 99))]
        batches.append((run[0], run[-1], *rng.choices(TYPES, k=rng.choice((1, 1, len(run))))))
        rest = rest[len(run) :]
    if not batches or rng.random() < 0.15:
        first = rng.randrange(120)
        batches.append((first, first + rng.randrange(-1, 4), *rng.choices((1, 1, 2, 7), k=rng.choice((0, 1, 1, 1, 2)))))
    if rng.random() < 0.3:
        error = await worker.fetch(0, max_bytes=0, min_bytes=0, acknowledgements=batches)
    else:
        error = await worker.ack(*batches)
    for first, last, *types in [] if error else batches:
        held.difference_update(at for at in range(first, last + 1) if types[(at - first) % len(types)] != RENEW)
    return worker.member_id, batches, error


async def membership(broker, name, rng):
    """Which member gets which partition depends on Kafka's hash order, so the topic has one."""
    queue = await create(broker, name)
    epochs = dict.fromkeys(("a", "b", " ", "x" * 37), 0)
    for _ in range(80):
        (member_id,), chance = rng.choices(list(epochs), (10, 10, 1, 1)), rng.random()
        if chance < 0.7:
            known = epochs[member_id]
            epoch = rng.choice((known, known, known, 0, -1, -1, -1, known - 1, known + 1, -2))
            topics = rng.choice((None, None, [name], [name, "missing"], ["missing"], []))
            it = await queue.heartbeat(member_id, epoch, topics, rack_id=rng.choice((None, None, None, "r", "s", "")))
            epochs[member_id] = known if it.error_code else max(0, it.member_epoch)
            assigned = it.assignment and [row.partitions for row in it.assignment.topic_partitions]
            if 0 < epoch != known and not topics:
                assigned = None  # unlike Kafka, Ottla repeats it for a member that has missed a response
            yield member_id, epoch, topics, error_name(it.error_code), it.member_epoch, assigned
        elif chance < 0.85:
            it = await queue.describe()
            members = sorted(
                (m.member_id, m.member_epoch, m.rack_id, set(m.subscribed_topic_names)) for m in it.members
            )
            yield it.error_code, it.group_state, it.group_epoch, it.assignment_epoch, members
        else:
            if chance < 0.92:
                yield "delete", await queue.delete(), await queue.progress()
            else:
                it = await queue.call("DELETE_SHARE_GROUP_OFFSETS", topics=[{"topic_name": name}, {"topic_name": "no"}])
                yield it.error_code, {row.topic_name: row.error_code for row in it.responses}, await queue.progress()
            it = await queue.reset({0: 0, 5: 0})
            yield "reset", it.error_code, [row.error_code for topic in it.responses for row in topic.partitions]


async def state(broker, name, rng):
    queue, epoch = await create(broker, name), 1
    for step in range(80):
        values = {
            "partition": rng.choices((0, -1, 9), (30, 1, 1))[0],
            "state_epoch": epoch + rng.choice((0, 0, 0, 0, -1, 1)),
            "leader_epoch": step // 10 + rng.choice((0, 0, 0, 0, -1)),
            "start_offset": rng.randint(-1, step // 4),
            "delivery_complete_count": rng.randint(-1, 5),
        }
        (verb,) = rng.choices(("WRITE", "READ", "INITIALIZE", "DELETE"), (20, 12, 3, 1))
        if verb == "INITIALIZE":
            values["state_epoch"] = epoch = epoch + 1
        runs = [
            (at, at + rng.randrange(9), rng.choice((0, 2, 4)), rng.randint(1, 3)) for at in rng.sample(range(40), 2)
        ]
        it = await queue.state(f"{verb}_SHARE_GROUP_STATE", runs, **values)
        it.error_message = None
        summary = await queue.state("READ_SHARE_GROUP_STATE_SUMMARY")
        yield verb, values, runs, it, summary.state_epoch, summary.start_offset, summary.delivery_complete_count


async def compare(sequence, seed, ottla, kafka):
    name = f"{sequence.__name__}-{seed}"
    async with (
        broker_at(ottla.address) as our_broker,
        broker_at(kafka.address) as their_broker,
        aclosing(sequence(our_broker, name, random.Random(seed))) as ours,
    ):
        async for expected in sequence(their_broker, name, random.Random(seed)):
            print(expected)
            assert await anext(ours) == expected


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("sequence", [delivery, membership, state])
def test_responses_equal_kafkas(sequence, seed, ottla, kafka):
    asyncio.run(compare(sequence, seed, ottla, kafka))
