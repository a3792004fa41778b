"""A wall clock that is set while a broker runs: deadlines do not move with it, and no id is given twice."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.errors import NONE
from ottla.testing.clock import START_WALL_MS, ManualClock
from tests.support.group_wire import (
    GROUP_SETTINGS,
    Member,
    committed,
    describe,
    find_coordinator,
    form_group,
    subscription,
)
from tests.support.wire import WireBroker, batches_of, fetch_request, open_broker

pytestmark = pytest.mark.slow

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
STEPS = [-HOUR_MS, DAY_MS]
MEMBERS = 100


@asynccontextmanager
async def broker_with_clock(**settings: str) -> AsyncIterator[tuple[WireBroker, ManualClock]]:
    clock = ManualClock(START_WALL_MS)
    with tempfile.TemporaryDirectory() as directory:
        async with open_broker({**GROUP_SETTINGS, "log.dirs": directory, **settings}, clock=clock) as broker:
            yield broker, clock


def set_clock(broker: WireBroker, clock: ManualClock, step_ms: int) -> None:
    """Set the wall clock, and let a second pass in which the broker could take note of it."""
    clock.set_wall_ms(clock.wall_ms() + step_ms)
    broker.running.advance(1)


@pytest.mark.parametrize("step_ms", STEPS)
def test_sessions_are_unaffected_by_a_wall_clock_step(step_ms: int) -> None:
    """franz-go "kfake: fix time-based uniqueness bugs and concurrent map race", KAFKA-8715 "Static consumer cannot join
    group due to ERROR_UNKNOWN_MEMBER_ID": every session was over at once, or none ever was."""

    async def scenario() -> None:
        async with broker_with_clock() as (broker, clock):
            await find_coordinator(broker)
            members = [
                await Member.connect(broker, instance_id=f"i{number}" if number % 2 else None)
                for number in range(MEMBERS)
            ]
            await form_group(broker, *members)
            assert len({member.member_id for member in members}) == MEMBERS, "ids are no matter of time"

            set_clock(broker, clock, step_ms)
            assert [await member.heartbeat() for member in members] == [NONE] * MEMBERS

            broker.running.advance(9)
            assert await members[0].heartbeat() == NONE
            broker.running.advance(2)
            assert len((await describe(broker.peer, "g")).members) == 1, "the others have been silent for 11 s of 10"

    asyncio.run(scenario())


@pytest.mark.parametrize("step_ms", STEPS)
def test_ids_stay_unique_across_wall_clock_steps(step_ms: int) -> None:
    """KAFKA-8715, franz-go: ids made of the time came again when it did."""

    async def scenario() -> None:
        async with broker_with_clock() as (broker, clock):
            await find_coordinator(broker)
            topics, producers, members = [], [], []
            for number in range(20):
                topics.append(await broker.create(f"t{number}"))
                given = await broker.request(
                    InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000), 4
                )
                producers.append(given.producer_id)
                member = Member(broker.peer, protocols=[("range", subscription("t"))])
                await member.request_id()
                members.append(member.member_id)
                clock.set_wall_ms(clock.wall_ms() + (step_ms if number % 2 else -step_ms))
            assert [len(set(ids)) for ids in (topics, producers, members)] == [20, 20, 20]

    asyncio.run(scenario())


@pytest.mark.parametrize("step_ms", STEPS)
def test_a_waiting_fetch_is_unaffected_by_a_wall_clock_step(step_ms: int) -> None:
    """franz-go, redpanda-data/redpanda#3924 (negative relative time): long polls that never ended, or at once."""

    async def scenario() -> None:
        async with broker_with_clock() as (broker, clock):
            await broker.create("t")
            session = (await broker.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)).session_id
            other = await broker.connect()
            waiting = asyncio.ensure_future(
                other.request(fetch_request({}, session=(session, 1), max_wait_ms=60_000, min_bytes=1), 12)
            )
            await broker.bounds("t")
            set_clock(broker, clock, step_ms)
            await broker.bounds("t")
            assert not waiting.done()
            broker.running.advance(60)
            assert (await waiting).error_code == NONE

    asyncio.run(scenario())


@pytest.mark.parametrize("step_ms", STEPS)
def test_lookup_by_time_works_after_timestamps_go_backwards(step_ms: int) -> None:
    """redpanda-data/redpanda#3924: times before those of the segment's first record. Append times step with the clock;
    the first record at or after a time is found all the same, segments roll, and nothing is lost."""

    async def scenario() -> None:
        async with broker_with_clock(**{"log.retention.check.interval.ms": "1000"}) as (broker, clock):
            configs = {
                "message.timestamp.type": "LogAppendTime",
                "retention.ms": str(7 * DAY_MS),
                "segment.ms": "60000",
            }
            await broker.create("t", configs=configs)
            times = []
            for number in range(6):
                if number == 3:
                    set_clock(broker, clock, step_ms)
                await broker.append("t", b"%d" % number)
                times.append(clock.wall_ms())
                broker.running.advance(30)
            assert await broker.read_all("t") == [(number, b"%d" % number) for number in range(6)]
            for timestamp_ms in times:
                found = await broker.list_offset("t", timestamp_ms)
                first = next(number for number, time_ms in enumerate(times) if time_ms >= timestamp_ms)
                assert (found.offset, found.timestamp) == (first, times[first])
            assert [one.max_timestamp for one in batches_of(await broker.fetch("t", 5))] == times[5:]

    asyncio.run(scenario())


def test_offsets_survive_a_wall_clock_step_forward_and_back() -> None:
    """KAFKA-8715 and its kind: a clock that is set for a moment to a date far off, and back."""

    async def scenario() -> None:
        async with broker_with_clock(**{"offsets.retention.check.interval.ms": "1000"}) as (broker, clock):
            await find_coordinator(broker)
            await broker.create("t")
            member = await Member.connect(broker)
            await form_group(broker, member)
            assert await member.commit("t", 0, 5) == NONE
            set_clock(broker, clock, DAY_MS)
            set_clock(broker, clock, -DAY_MS)
            assert await member.heartbeat() == NONE
            assert await committed(broker.peer, "g", "t") == 5

    asyncio.run(scenario())
