"""Seeded random requests for streams groups get the same responses from Ottla and Kafka."""

import asyncio
import random
from contextlib import ExitStack

import pytest

from ottla.common.protocol.messages.delete_groups import DeleteGroupsRequest
from ottla.common.protocol.messages.streams_group_heartbeat import Endpoint, KeyValue, TaskIds, TaskOffset
from ottla.common.protocol.schema import Struct
from ottla.errors import KafkaError
from ottla.server.broker.groups.streams.status import StatusCode
from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.support.streams import NO_DELAYS, NO_TASKS, Member, describe, prepare, subtopology, topology
from tests.support.transactions import retrying
from tests.support.wire import broker_at

pytestmark = pytest.mark.soak

SETTINGS = {**NO_DELAYS, "group.streams.num.standby.replicas": "1", "offsets.topic.num.partitions": "1"}
TOPICS = {"one": 1, "two": 2, "pair": 2, "three": 3, "t": 4, "log": 4}
VARIATIONS = (
    {"rack_id": "r"},
    {"rack_id": " "},
    {"rebalance_timeout_ms": 40_000},
    {"rebalance_timeout_ms": -1},
    {"user_endpoint": Endpoint(host="h", port=1)},
    {"client_tags": [KeyValue(key="zone", value="z")]},
    {"task_end_offsets": [TaskOffset(subtopology_id="0", offset=5)]},
    {"standby_tasks": None},
    {"warmup_tasks": [TaskIds(subtopology_id="0", partitions=[9])]},
    dict.fromkeys(NO_TASKS),
    {"topology": None},
    {"member_id": ""},
    # Not another member's instance id, which makes Kafka revoke that member's tasks (docs/differences.md).
    {"member_id": "stranger", "instance_id": None, "member_epoch": 1},
    {"instance_id": "unknown", "member_epoch": 1},
    {"member_epoch": 0, **NO_TASKS},
    {"member_epoch": -1},
    {"member_epoch": -2},
    {"member_epoch": -3},
    {"shutdown_application": True},
    {"version": 0},
)


@pytest.fixture(scope="module")
def addresses(tmp_path_factory):
    async def set_up(address):
        async with broker_at(address) as wire_broker:
            await prepare(wire_broker, **TOPICS)
            probe = Member(wire_broker, "probe", topology(subtopology(*TOPICS)))
            await beat_while(probe, StatusCode.MISSING_SOURCE_TOPICS)

    settings = [f"{name}={value}" for name, value in SETTINGS.items()]
    brokers = [kind(tmp_path_factory.mktemp("broker"), *settings) for kind in (OttlaBroker, KafkaBroker)]
    with ExitStack() as cleanup:
        for broker in brokers:
            cleanup.callback(broker.stop)
            broker.start()
            asyncio.run(set_up(broker.address))
        yield [broker.address for broker in brokers]


async def beat_while(member, status):
    async with asyncio.timeout(60):
        await retrying(member.beat)
        while status in member.statuses:
            await asyncio.sleep(0.02)
            await member.beat()


def plain(value):
    """Drop wording and the order of lists."""
    if isinstance(value, Struct):
        names = [field.name for field in type(value).SCHEMA.fields]
        return {name: plain(getattr(value, name)) for name in names if name not in ("error_message", "status_detail")}
    return sorted(map(plain, value), key=repr) if isinstance(value, list) else value


async def outcome(call):
    try:
        return plain(await call)
    except KafkaError as error:
        return type(error).__name__


async def comparable_beat(member, fields):
    """Send a heartbeat, avoiding the two cases of joining that docs/differences.md lists."""
    is_joining = fields.get("member_epoch", member.epoch) == 0
    if is_joining:
        fields = fields | {"task_end_offsets": None, "shutdown_application": False}
    response = await member.beat(**fields)
    if is_joining and member.identity["instance_id"]:
        response.status = [one for one in response.status if one.status_code != StatusCode.SHUTDOWN_APPLICATION]
    return response


async def membership(broker, rng, group):
    """Two members, in one process or two, send valid and invalid requests in any order."""
    members = [
        Member(broker, name, group=group, instance_id=rng.choice([None, name]), process_id=rng.choice([name, "p"]))
        for name in "ab"
    ]
    for _ in range(80):
        member, chance = rng.choice(members), rng.random()
        epoch = member.epoch + rng.randint(-2, 1)
        if chance < 0.15:
            yield await member.commit(rng.randrange(4), epoch=epoch, version=rng.choice([8, 9, 9, 9]))
        elif chance < 0.2:
            yield await outcome(broker.request(DeleteGroupsRequest(groups_names=[group]), 2))
        else:
            fields = {"member_epoch": epoch} if chance < 0.3 else rng.choice(VARIATIONS) if chance < 0.6 else {}
            yield member.identity, fields, await outcome(comparable_beat(member, fields))
        described = await outcome(describe(broker, group))
        yield described if isinstance(described, str) else described | {"topology": None}


async def topologies(broker, rng, group):
    """One member joins with a random graph of subtopologies, which may be invalid."""
    count = rng.choice([2, 3, 3, 4, 14])
    parts = [
        subtopology(
            *rng.sample(["one", "two", "pair", "three"], rng.choice([0, 1, 1, 2] if count < 9 else [1])),
            reads={f"{group}-r{number}": rng.choice([0, 0, 0, 2, 3])} if number else None,
            stores=[f"{group}-s{number}"] * (rng.random() < 0.3),
            joined=rng.random() < 1 / count,
        )
        for number in range(count)
    ]
    for number in range(1, count):
        rng.choice(parts).repartition_sink_topics.append(f"{group}-r{number}")
    member = Member(broker, "a", topology(*parts), group=group)
    yield await outcome(member.beat())
    if member.epoch:
        await beat_while(member, StatusCode.MISSING_INTERNAL_TOPICS)
        await member.beat()
        yield list(member.statuses), member.active, plain((await describe(broker, group)).topology)


@pytest.mark.parametrize("seed", range(60))
@pytest.mark.parametrize("scenario", [membership, topologies])
def test_responses_are_kafkas(addresses, scenario, seed):
    async def transcript(address):
        async with broker_at(address) as broker:
            return [step async for step in scenario(broker, random.Random(seed), f"{scenario.__name__}-{seed}")]

    ours, kafkas = (asyncio.run(transcript(address)) for address in addresses)
    for number, (actual, expected) in enumerate(zip(ours, kafkas, strict=True)):
        assert actual == expected, f"step {number}\nOttla: {actual}\nKafka: {expected}"
