"""`Consumer.process` in a long-running service: ownership, a new group's start, status, memory and stops."""

import asyncio
import runpy
import sys
import threading
import time
from contextvars import ContextVar

import pytest

from ottla.client import Admin, ClusterSettings, Consumer, FetchSettings, GroupSettings, Producer, ProducerSettings
from ottla.client.admin.configs import ConfigResource
from ottla.client.consumer import unfinished
from ottla.client.consumer.commits import PROCESS_COMMIT_SECONDS, SECOND_TRY_SECONDS
from ottla.client.consumer.consumer import core_of
from ottla.client.group import lease
from ottla.common.protocol.apis import ApiKey
from ottla.errors import CoordinatorLoadInProgress, GroupAuthorizationFailed, KafkaError, RebalanceInProgress
from ottla.model import IsolationLevel
from tests.client.worker.processing import (
    FOREVER,
    PROTOCOLS,
    T0,
    Handler,
    committed,
    distinct,
    fill,
    member,
    process,
    processing,
)
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged
from tests.support.polling import until

# ---- ownership


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize(("settings", "seconds"), [({}, 45), ({"max_poll_interval_ms": 10_000}, 15)])
@staged
async def test_a_member_that_is_cut_off_stops_before_the_group_can_remove_it(script, protocol, settings, seconds):
    await fill(script, distinct(200))
    consumer, handler = script.consumer(protocol, **settings), Handler()
    async with processing(consumer, handler):
        script.stage.network.unreachable.append(script)
        await asyncio.sleep(100)
        assert seconds - 8 <= len(handler.started) <= seconds + 1
        assert consumer.status().membership == "unconfirmed"
        assert sum("no record starts" in warning for warning in script.warnings) == 1
        script.stage.network.heal()
        await asyncio.sleep(250)
        assert (consumer.status().membership, await committed()) == ("member", [200])


@staged
async def test_the_consumer_protocol_uses_the_session_timeout_of_the_group(script):
    await fill(script, distinct(200))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({ConfigResource.group("g"): {"consumer.session.timeout.ms": "60000"}})
    handler = Handler()
    async with processing(script.consumer("consumer"), handler):
        script.stage.network.unreachable.append(script)
        await asyncio.sleep(100)
        assert 55 <= len(handler.started) <= 61
        script.stage.network.heal()


@staged
async def test_a_paused_process_starts_no_record_before_any_timer_has_run(script):
    await fill(script, distinct(3))
    contacts = []

    def handle(record):
        contacts.append(consumer.status().seconds_since_contact)
        script.loop.now += 50 * (len(contacts) == 1)

    consumer = member()
    await process(consumer, handle)
    assert max(contacts) < 5


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a separate clock for this")
def test_a_suspend_of_the_machine_counts_against_the_session(monkeypatch):
    clocks = {time.CLOCK_MONOTONIC: 0, time.CLOCK_BOOTTIME: 0}
    with monkeypatch.context() as patch:
        patch.setattr(time, "clock_gettime", clocks.get)
        held = runpy.run_path(lease.__file__)["MemberLease"]()
    held.is_needed = True
    held.set_timeouts(45_000, 300_000)
    held.renew(held.now())
    assert held.is_valid()
    clocks[time.CLOCK_BOOTTIME] += 45
    assert not held.is_valid()


@staged
async def test_a_member_goes_on_where_it_stopped_if_it_still_owns_the_partition(script):
    await fill(script, distinct(100))
    handler = Handler()
    async with processing(member(), handler):
        await script.world.machine.stop()
        await asyncio.sleep(80)
        assert len(handler.started) < 50
        assert await script.world.machine.start() is None
        await asyncio.sleep(80)
    assert handler.started == list(range(100))


@pytest.mark.slow
@staged
async def test_a_cooperative_member_works_through_a_rebalance_that_outlasts_its_session(script):
    await fill(script, distinct(200))
    await script.fill("other", 1)
    consumer, handler = script.consumer("cooperative"), Handler()
    either = GroupSettings(group_id="g", assignors=["cooperative-sticky", "range"], enable_auto_commit=True)
    async with processing(consumer, handler), Consumer(PLAIN_ADDRESS, group=either, auto_offset_reset="latest") as slow:
        await slow.subscribe("other")
        await slow.next_record(10_000)  # it is eager, so it does not join again before its next poll
        async with script.consumer("cooperative") as late, Admin(PLAIN_ADDRESS) as admin:
            await late.subscribe("other")
            await asyncio.sleep(100)
            assert (await admin.groups.describe(["g"]))["g"].state == "PreparingRebalance"
            assert len(handler.started) > 105


@staged
async def test_reading_until_the_end_gives_up_when_the_membership_stays_unconfirmed(script):
    await fill(script, distinct(200))
    consumer = member(cluster=ClusterSettings(api_timeout_ms=5000))
    async with processing(consumer, Handler(), until_end=True) as task:
        await script.world.machine.stop()
        await asyncio.wait([task], timeout=100)
        assert isinstance(task.exception(), KafkaError)
        assert await script.world.machine.start() is None


# ---- the start of a new group


@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_start_at_the_end_is_committed_without_waiting_for_a_record(script, protocol):
    await fill(script, distinct(3), partitions=2)
    async with processing(script.consumer(protocol, reset="latest", auto_commit_interval_ms=FOREVER), Handler()):
        assert await committed() == [3, 3]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_scheduled_run_that_cannot_commit_its_start_raises(script, protocol):
    """The next run would begin at a later end, so a normal return would hide skipped records."""
    await fill(script, distinct(3))
    script.stage.network.is_silent = lambda _, key: key == ApiKey.OFFSET_COMMIT
    with pytest.raises(KafkaError, match="no response"):
        await process(script.consumer(protocol, reset="latest"), Handler())


@staged
async def test_a_start_by_age_is_committed_before_the_first_handler_runs(script):
    await fill(script, distinct(2))
    seen = []

    async def handle(record):
        seen.append(consumer.status().seconds_since_commit is not None and await committed())

    consumer = Consumer(PLAIN_ADDRESS, group="g", auto_offset_reset="by_duration:PT1H", clock=script.loop)
    await process(consumer, handle)
    assert seen == [[0], [0]]


@staged
async def test_a_reset_of_an_offset_that_is_out_of_range_is_committed_at_once(script):
    await fill(script, distinct(3))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.groups.commit("g", {T0: 50})
    async with processing(script.consumer("eager", reset="latest", auto_commit_interval_ms=FOREVER), Handler()):
        assert await committed() == [3]


@staged
async def test_a_consumer_that_may_not_commit_its_start_warns_and_works(script):
    async def refuse(commit):
        return dict.fromkeys(commit.offsets, GroupAuthorizationFailed())

    await fill(script, distinct(1))
    consumer, handler = script.consumer("eager", reset="latest", auto_commit_interval_ms=FOREVER), Handler()
    core_of(consumer).require_group().commits._sender._commit_once = refuse
    async with processing(consumer, handler):
        await script.append("t", 1)
        await asyncio.sleep(2)
        assert (handler.finished, len(script.warnings)) == ([1], 1)


@pytest.mark.parametrize("error", [RebalanceInProgress, CoordinatorLoadInProgress])
@staged
async def test_a_start_whose_commit_fails_for_a_while_is_committed_afterwards(script, error):
    async def refuse_at_first(offsets):
        if refusals:
            raise refusals.pop()
        await send(offsets)

    await fill(script, distinct(3))
    consumer = script.consumer("eager", reset="latest", auto_commit_interval_ms=FOREVER)
    sender, refusals = core_of(consumer).require_group().commits._sender, [error()]
    send, sender.send = sender.send, refuse_at_first
    async with processing(consumer, Handler()):
        await asyncio.sleep(5)
        assert (refusals, await committed()) == ([], [3])


# ---- status


@staged
async def test_lag_and_status_count_unfinished_records(script):
    await fill(script, "aaaab")
    consumer = member()
    assert (consumer.status().membership, consumer.status().seconds_since_contact) == ("none", None)
    async with processing(consumer, Handler({1: FOREVER}), concurrency=8, drain_timeout_ms=0):
        await asyncio.sleep(20)
        status = consumer.status()
        assert (consumer.lag(T0), status.partitions[T0].lag, status.partitions[T0].pending_records) == (3, 3, 3)
        assert 20 < status.partitions[T0].oldest_pending_seconds < 21
        assert (status.membership, status.seconds_since_contact < 4) == ("member", True)
        assert 10 < status.seconds_since_commit < 20


@pytest.mark.slow
@pytest.mark.parametrize("isolation_level", IsolationLevel)
@pytest.mark.parametrize("limit", ["window", "buffer"])
@staged
async def test_lag_grows_while_a_partition_is_not_fetched(script, limit, isolation_level):
    await fill(script, distinct(600))
    settings = FetchSettings(max_partition_fetch_bytes=1 if limit == "buffer" else 1 << 20)
    options = {"concurrency": 8, "max_pending_records": 4} if limit == "window" else {}
    async with member(settings=settings, isolation_level=isolation_level) as consumer:
        await consumer.assign([T0])
        task = asyncio.create_task(consumer.process(Handler(default=FOREVER), drain_timeout_ms=0, **options))
        await asyncio.sleep(20)
        await script.append("t", 7)
        await asyncio.sleep(20)
        assert (consumer.lag(T0), consumer.status().seconds_since_contact < 10) == (607, True)
    await task


@staged
async def test_status_shows_that_no_broker_responds(script):
    await fill(script, distinct(1))
    async with member() as joining, member(enable_auto_commit=True) as assigned:
        await assigned.assign([T0])
        await assigned.next_record()
        await script.world.machine.stop()
        await joining.subscribe("t")
        await asyncio.sleep(30)
        assert (joining.status().membership, joining.status().seconds_since_contact) == ("joining", None)
        assert assigned.status().seconds_since_contact > 29
        assert await script.world.machine.start() is None


# ---- resources


@pytest.mark.parametrize("place", ["value", "header"])
@staged
async def test_compressed_records_are_decoded_only_up_to_the_memory_limit(script, place):
    await script.fill("t", 0)
    settings, data = ProducerSettings(compression_type="gzip", batch_size=1), b"x" * 20_000
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        for _ in range(50):
            await producer.enqueue("t", data * (place == "value"), headers=[("h", data)] * (place == "header"))
    consumer = member(settings=FetchSettings(max_buffered_bytes=200_000))
    async with processing(consumer, Handler(default=FOREVER), concurrency=2, order="partition", drain_timeout_ms=0):
        assert 10 <= consumer.status().partitions[T0].pending_records <= 13


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.parametrize("is_silent", [False, True])
@staged
async def test_a_stop_without_a_broker_fits_in_the_time_that_kubernetes_allows(script, protocol, is_silent):
    await fill(script, distinct(2))
    async with processing(script.consumer(protocol, auto_commit_interval_ms=FOREVER), Handler(default=0)):
        if is_silent:
            script.stage.network.unreachable.append(script)
        else:
            await script.world.machine.stop()
        began = script.loop.now
    assert script.loop.now - began < 23
    assert "commit failed" in str(script.warnings)
    script.stage.network.heal()
    assert await script.world.machine.start() is None


@staged
async def test_a_context_variable_does_not_reach_the_next_record(script):
    await fill(script, distinct(4))
    known, new, seen = ContextVar("known"), ContextVar("new", default=None), []

    def handle(record):
        seen.append((known.get(), new.get()))
        (known if record.offset % 2 else new).set(True)

    known.set(1)
    await process(member(), handle)
    assert str(seen) == str([(1, None)] * 4)


def test_an_abandoned_handler_is_cancelled_on_a_loop_with_eager_tasks(ottla_broker):
    async def main():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with Consumer(ottla_broker.address, group="g", auto_offset_reset="earliest") as consumer:
            await consumer.subscribe("t")
            task = asyncio.create_task(consumer.process(handler, drain_timeout_ms=0))
            await until(lambda: handler.started)
        await task
        assert handler.cancelled == [0]

    handler = Handler(default=FOREVER)
    ottla_broker.produce("t", "x")
    asyncio.run(main())


def test_a_python_without_the_private_exit_flag_counts_as_exiting(monkeypatch):
    assert unfinished.has_thread_finished()
    with monkeypatch.context() as patch:
        patch.delattr(threading, "_SHUTTING_DOWN")
        assert not unfinished.has_thread_finished()


@staged
async def test_a_cancelled_call_reports_each_last_commit_that_times_out(script):
    await fill(script, distinct(3))
    script.stage.network.is_silent = lambda _, key: key == ApiKey.OFFSET_COMMIT
    consumer = script.consumer("eager", auto_commit_interval_ms=FOREVER)
    task = asyncio.create_task(process(consumer, Handler({2: FOREVER})))
    await asyncio.sleep(10)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()
    for seconds in (PROCESS_COMMIT_SECONDS, SECOND_TRY_SECONDS):
        assert any(f"not confirmed within {seconds:.0f} s" in warning for warning in script.warnings)
