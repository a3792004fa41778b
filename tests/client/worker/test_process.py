"""`Consumer.process` on simulated time: order, commits, errors, stopping, rebalances and limits."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from ottla.client import (
    ClusterSettings,
    Consumer,
    FetchSettings,
    IsolationLevel,
    Producer,
    ProducerSettings,
    RebalanceListener,
    Retry,
    Skip,
)
from ottla.client.errors import NotAssigned
from ottla.client.registry import RegistryUnavailable
from ottla.client.serializers import PreparedDeserializer
from ottla.errors import KafkaError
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

# ---- order


@pytest.mark.slow
@pytest.mark.parametrize(
    ("order", "keys", "most", "finished"),
    [
        ("key", "aabbab", 2, [2, 3, 5, 0, 1, 4]),
        ("key", [None] * 3, 3, [1, 2, 0]),
        ("key", [""] * 3, 1, [0, 1, 2]),
        ("partition", "abc", 1, [0, 1, 2]),
        ("none", "aaa", 3, [1, 2, 0]),
    ],
)
@staged
async def test_only_the_chosen_order_makes_a_record_wait(script, order, keys, most, finished):
    await fill(script, keys)
    handler = Handler({0: 10, 1: 0.5})
    await process(member(), handler, concurrency=8, order=order)
    assert (handler.most, handler.finished, await committed()) == (most, finished, [len(keys)])


@staged
async def test_by_default_records_run_one_at_a_time_in_the_order_of_the_log(script):
    await fill(script, "aabacb" * 200)
    handler = Handler(default=0.01)
    await process(member(), handler)
    assert (handler.most, handler.finished) == (1, list(range(1200)))


@staged
async def test_a_long_backlog_in_one_partition_leaves_no_worker_idle(script):
    await fill(script, distinct(100), partitions=3)
    handler = Handler()
    async with processing(member(), handler, concurrency=3, order="partition", max_pending_records=10):
        assert handler.started == [0, 0, 0]


# ---- commits


@pytest.mark.slow
@pytest.mark.parametrize("enable_auto_commit", [True, False])
@staged
async def test_only_an_unbroken_run_of_finished_records_is_committed(script, enable_auto_commit):
    await fill(script, distinct(10))
    consumer = script.consumer("eager", enable_auto_commit=enable_auto_commit)
    async with processing(consumer, Handler({3: 20, 7: 40}), concurrency=10):
        await asyncio.sleep(10)
        assert await committed() == [3]
        await consumer.commit()
        assert await committed() == [3]
        await asyncio.sleep(20)
        assert await committed() == [7]
    assert await committed() == [10]


@staged
async def test_without_auto_commit_a_later_poll_is_not_committed(script):
    await fill(script, distinct(3))
    async with script.consumer("eager", enable_auto_commit=False) as consumer:
        await consumer.subscribe("t")
        await consumer.process(Handler(), until_end=True)
        await script.append("t", 1)
        assert (await consumer.next_record()).offset == 3
        await consumer.next_record(20_000)
    assert await committed() == [3]


@pytest.mark.parametrize("until_end", [True, False])
@staged
async def test_markers_and_aborted_records_leave_no_lag(script, until_end):
    await script.fill("t", 0)
    async with Producer(PLAIN_ADDRESS, settings=ProducerSettings(transactional_id="x"), clock=script.loop) as producer:
        for commits in (False, True, False):
            with suppress(ZeroDivisionError):
                async with producer.transaction():
                    await producer.send_and_wait("t", "v")
                    assert 1 / commits
    await asyncio.sleep(1)
    handler = Handler()
    async with processing(member(isolation_level=IsolationLevel.READ_COMMITTED), handler, until_end=until_end):
        await asyncio.sleep(15)
        assert (handler.finished, await committed()) == ([2], [6])


@pytest.mark.slow
@staged
async def test_until_end_leaves_later_records_and_needs_no_group(script):
    await fill(script, distinct(30))
    seen = []

    async def handler(record):
        seen.append(record.offset)
        await script.append("t", 1)

    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign_topics("t")
        await consumer.process(handler, until_end=True, max_pending_records=4)
        assert (seen, consumer.paused, (await consumer.next_record()).offset) == (list(range(30)), [], 30)


# ---- errors


@pytest.mark.parametrize("error", [ValueError(), KafkaError("of the handler"), SystemExit(3)])
@staged
async def test_an_error_lets_running_records_finish_and_is_raised_after_the_commit(script, error):
    await fill(script, distinct(10))
    handler = Handler({0: 5, 1: 5, 3: 2}, {2: error, 3: OSError("the second error")})
    async with member() as consumer:
        await consumer.subscribe("t")
        with pytest.raises(type(error)) as raised:
            await consumer.process(handler, concurrency=4)
        assert raised.value is error
        assert error.__notes__ == ["while processing offset 2 of t-0, which is not committed"]
        assert (handler.started, handler.finished, await committed()) == ([0, 1, 2, 3], [0, 1], [2])
        assert "the second error" in str(script.warnings)

        again = Handler()
        await consumer.process(again, until_end=True)
        assert again.finished == list(range(2, 10))


@staged
async def test_a_deserializers_error_comes_after_the_earlier_records(script):
    await fill(script, distinct(5))
    seen = []
    with pytest.raises(ZeroDivisionError) as raised:
        await process(member(value_deserializer=lambda data: 6 // (3 - int(data))), lambda it: seen.append(it.value))
    assert (seen, raised.value.consumer_record.value, await committed()) == ([2, 3, 6], b"3", [3])


@staged
async def test_an_outage_of_the_registry_fails_no_record(script):
    class Late(PreparedDeserializer):
        attempts = 0

        def prepared(self, data, headers, *, is_key):
            return int if self.attempts > 3 else None

        async def prepare(self, data, headers, *, is_key):
            self.attempts += 1
            if self.attempts <= 3:
                raise RegistryUnavailable("no registry")

    await fill(script, distinct(3))
    seen = []
    async with processing(
        member(value_deserializer=Late()), lambda it: seen.append(it.value), on_error=lambda _: Skip()
    ):
        await asyncio.sleep(10)
    assert (seen, str(script.warnings).count("no registry")) == ([0, 1, 2], 1)


@staged
async def test_on_error_retries_a_record_while_other_keys_go_on_and_then_skips_it(script):
    await fill(script, "aab")
    handler, failures = Handler(errors={0: ValueError()}), []

    async def on_error(failed):
        failures.append((failed.record.value, failed.attempts, round(script.loop.time())))
        return Retry(9000) if failed.attempts < 3 else Skip()

    await process(member(value_deserializer=int), handler, on_error=on_error)
    first = failures[0][2]
    assert failures == [(b"0", 1, first), (b"0", 2, first + 10), (b"0", 3, first + 20)]
    assert (handler.started, await committed()) == ([0, 2, 0, 0, 1], [3])


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 3])
@staged
async def test_slow_retries_and_other_keys_take_turns(script, concurrency):
    failing, count = 3 * concurrency, 6 * concurrency
    await fill(script, distinct(failing))
    handler = Handler(seconds=dict.fromkeys(range(failing), 5), errors=dict.fromkeys(range(failing), TimeoutError()))
    async with processing(member(), handler, concurrency=concurrency, on_error=lambda _: Retry(100)):
        await asyncio.sleep(30)
        async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
            for number in range(count):
                await producer.enqueue("t", "v", key=f"later {number}")
        await asyncio.sleep(60)
    assert sorted(handler.finished) == list(range(failing, failing + count))
    first, last = handler.started.index(failing), handler.started.index(failing + count - 1)
    assert set(handler.started[first:last]) >= set(range(failing))


@pytest.mark.parametrize(
    ("on_error", "raised"),
    [(lambda _: None, ValueError), (lambda _: Skip, ValueError), (lambda _: 1 / 0, ArithmeticError)],
)
@staged
async def test_on_error_without_a_decision_skips_nothing(script, on_error, raised):
    await fill(script, distinct(3))
    with pytest.raises(raised):
        await process(member(), Handler(errors={1: ValueError()}), on_error=on_error)
    assert await committed() == [1]


@staged
async def test_a_handler_that_is_cancelled_has_not_finished(script):
    await fill(script, distinct(3))
    with pytest.raises(RuntimeError, match="handler was cancelled"):
        await process(member(), Handler(errors={1: asyncio.CancelledError()}), on_error=lambda _: Skip())
    assert await committed() == [1]


@staged
async def test_a_handler_whose_body_never_runs_is_refused(script):
    async def generator(record):
        yield record

    await fill(script, distinct(3))
    with pytest.raises(TypeError, match="async_generator"):
        await process(member(), generator, on_error=lambda _: Skip())
    assert await committed() == [0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        lambda it: it.next_record(),
        lambda it: it.next_batch(),
        lambda it: it.process(print),
        lambda it: it.seek(T0, 2),
        lambda it: it.seek_to_end(),
        lambda it: it.seek_to_committed(),
        lambda it: it.unsubscribe(),
        lambda it: it.subscribe("other"),
    ],
)
@staged
async def test_a_handler_cannot_go_around_the_processing(script, call):
    await fill(script, distinct(3))
    consumer = member()
    with pytest.raises(RuntimeError, match=r"cannot|already"):
        await process(consumer, lambda _: call(consumer))
    assert await committed() == [0]


@pytest.mark.parametrize(
    "options", [{"concurrency": 0}, {"order": "keys"}, {"max_pending_records": 0}, {"drain_timeout_ms": -1}]
)
@staged
async def test_an_invalid_option_is_named(script, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        await member().process(print, **options)


@staged
async def test_processing_needs_partitions(script):
    async with member() as consumer:
        with pytest.raises(NotAssigned):
            await consumer.process(print)


# ---- stopping


@staged
async def test_closing_waits_for_running_handlers_and_starts_no_other(script):
    await fill(script, distinct(10))
    handler = Handler(default=20)
    async with processing(script.consumer("eager", max_poll_interval_ms=4000), handler, concurrency=3) as task:
        pass
    assert (task.result(), handler.started, await committed(), script.warnings) == (None, [0, 1, 2], [3], [])


@staged
async def test_a_close_that_precedes_the_processing_is_no_error(script):
    await fill(script, distinct(1))
    consumer, handler = member(), Handler()
    await consumer.subscribe("t")
    task = asyncio.create_task(consumer.process(handler))
    await consumer.close()
    assert (await task, handler.started) == (None, [])


@staged
async def test_closing_cancels_a_handler_after_the_drain_timeout(script):
    await fill(script, distinct(3))
    handler = Handler({1: FOREVER})
    async with processing(member(), handler, concurrency=3, drain_timeout_ms=5000):
        began = script.loop.time()
    assert (round(script.loop.time() - began), handler.cancelled, await committed()) == (5, [1], [1])
    assert "offset 1 of t-0" in str(script.warnings)


@pytest.mark.parametrize("wrap", [lambda it: it, asyncio.gather])
@staged
async def test_a_handler_may_close_the_consumer(script, wrap):
    await fill(script, distinct(5))
    consumer = member()
    await consumer.subscribe("t")
    await consumer.process(lambda record: wrap(consumer.close()) if record.offset == 2 else None)
    assert (consumer.assignment, await committed()) == ([], [3])


@pytest.mark.parametrize("cancels_all", [False, True])
@staged
async def test_cancelling_commits_no_handler_that_swallows_its_cancellation(script, cancels_all):
    await fill(script, distinct(3))
    tasks = []

    async def handler(record):
        tasks.append(asyncio.current_task())
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(FOREVER * record.offset)

    async with processing(script.consumer("eager", enable_auto_commit=False), handler, concurrency=3) as task:
        for one in [*tasks * cancels_all, task]:
            one.cancel()
        await asyncio.wait([task])
        assert (task.cancelled(), all(one.done() for one in tasks), await committed()) == (True, True, [1])
    assert script.warnings == []


@staged
async def test_a_close_that_is_cancelled_abandons_the_handlers_and_leaves_the_group(script):
    await fill(script, distinct(3))
    consumer, handler = member(), Handler({1: FOREVER})
    async with processing(consumer, handler, concurrency=3):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(consumer.close(), 2)
        assert (handler.cancelled, consumer.assignment, await committed()) == ([1], [], [1])


# ---- membership


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_handler_may_outlast_the_poll_interval(script, protocol):
    await fill(script, distinct(2))
    handler = Handler(default=50)
    await process(script.consumer(protocol, max_poll_interval_ms=10_000), handler)
    assert (handler.started, await committed(), script.warnings) == ([0, 1], [2], [])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_revocation_waits_for_running_handlers_so_that_nothing_is_repeated(script, protocol):
    await fill(script, distinct(20), partitions=2)
    first, second = Handler(default=9), Handler(default=9)
    async with (
        processing(script.consumer(protocol), first, concurrency=2, order="partition"),
        processing(script.consumer(protocol), second, concurrency=2, order="partition"),
    ):
        await asyncio.sleep(250)
    assert second.finished
    assert (sorted(first.started + second.started), script.warnings) == (sorted([*range(20)] * 2), [])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_stuck_handler_delays_a_revocation_for_half_the_poll_interval(script, protocol):
    await fill(script, distinct(3), partitions=2)
    first, second = Handler({1: FOREVER}), Handler()
    consumer = partial(script.consumer, protocol, max_poll_interval_ms=20_000)
    async with processing(consumer(), first, concurrency=9):
        began = script.loop.time()
        async with processing(consumer(), second):
            assert 10 < script.loop.time() - began < 25
            assert (first.cancelled[0], second.started, await committed()) == (1, [1], [1, 1])


@staged
async def test_a_handler_that_returns_after_a_revocation_has_cancelled_it_is_not_committed(script):
    class Listener(RebalanceListener):
        async def on_revoked(self, partitions):
            await asyncio.sleep(1)
            await consumer.commit()

    async def handler(record):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(FOREVER * record.offset)

    await fill(script, distinct(2))
    consumer = member()
    async with processing(consumer, handler, Listener(), drain_timeout_ms=0):
        await consumer.subscribe("t", "other")
        assert await committed() == [1]


@staged
async def test_work_on_a_lost_partition_is_cancelled_and_commits_nothing(script):
    await fill(script, distinct(2))
    handler = Handler(default=25)
    consumer = script.consumer("eager", group_instance_id="one", auto_commit_interval_ms=FOREVER)
    async with processing(consumer, handler) as task:
        await asyncio.sleep(30)
        async with script.consumer("eager", group_instance_id="one", enable_auto_commit=False) as successor:
            await successor.subscribe("t")
            await asyncio.wait([task])
        assert task.exception().name == "FENCED_INSTANCE_ID"
    assert (handler.finished, handler.cancelled, await committed()) == ([0], [1], [])


@staged
async def test_a_listener_may_choose_the_start_and_commit(script):
    class Listener(RebalanceListener):
        def on_assigned(self, partitions):
            consumer.seek(T0, 3)

        async def on_revoked(self, partitions):
            await consumer.commit()

    await fill(script, distinct(6))
    consumer, handler = member(), Handler({4: FOREVER})
    async with processing(consumer, handler, Listener(), concurrency=5):
        pass
    assert (handler.started, await committed()) == ([3, 4, 5], [4])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_processing_outlasts_an_outage(script, protocol):
    await fill(script, distinct(3))
    handler = Handler()
    async with processing(script.consumer(protocol, cluster=ClusterSettings(api_timeout_ms=5000)), handler) as task:
        await script.world.machine.stop()
        await asyncio.sleep(100)
        assert await script.world.machine.start() is None
        await script.append("t", 1)
        await asyncio.sleep(60)
        assert (task.done(), handler.finished[-1], await committed()) == (False, 3, [4])
    assert "keeps trying" in str(script.warnings)


@staged
async def test_an_outage_before_the_first_assignment_is_logged(script):
    await fill(script, distinct(1))
    await script.world.machine.stop()
    consumer, handler = member(), Handler()
    await consumer.subscribe("t")
    task = asyncio.create_task(consumer.process(handler))
    await asyncio.sleep(100)
    assert "keeps trying" in str(script.warnings)
    assert await script.world.machine.start() is None
    await asyncio.sleep(30)
    await consumer.close()
    assert (await task, handler.finished) == (None, [0])


# ---- limits


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "settings"),
    [({"max_pending_records": 50}, {}), ({}, {"max_buffered_bytes": 200_000})],
)
@staged
async def test_a_stuck_key_lets_others_continue_up_to_the_limit_and_is_logged(script, options, settings):
    await fill(script, ["stuck", "stuck", *distinct(298)], partitions=2, padding=bytes(2000))
    done, release = [[], []], asyncio.Event()

    async def handler(record):
        if (record.partition, record.offset) == (0, 0):
            await release.wait()
        done[record.partition].append(record.offset)

    consumer = member(settings=FetchSettings(max_partition_fetch_bytes=4000, **settings))
    async with processing(consumer, handler, concurrency=4, **options):
        await asyncio.sleep(30)
        assert 48 <= len(done[0]) < 120
        assert (min(done[0]), len(done[1]), await committed(), consumer.paused) == (2, 300, [0, 300], [])
        (message,) = script.warnings
        assert "offset 0 of t-0 is unfinished" in message
        assert "max_pending_records" in message
        release.set()
        await asyncio.sleep(10)
        assert (sorted(done[0]), await committed()) == (list(range(300)), [300, 300])


@staged
async def test_a_slow_record_at_the_limit_is_not_logged_while_no_worker_is_idle(script):
    await fill(script, distinct(4))
    await process(member(), Handler(default=20), order="partition", max_pending_records=2)
    assert (await committed(), script.warnings) == ([4], [])


@staged
async def test_a_record_that_is_retried_for_ever_is_logged_each_minute(script):
    await fill(script, distinct(1))
    async with processing(member(), Handler(errors={0: OSError()}), on_error=lambda _: Retry()):
        await asyncio.sleep(150)
    assert ["offset 0 of t-0 is unfinished" in message for message in script.warnings] == [True, True]


@staged
async def test_a_paused_partition_starts_no_record_until_it_is_resumed(script):
    await fill(script, distinct(5))
    consumer, handler = member(), Handler()
    async with processing(consumer, handler, max_pending_records=3):
        consumer.pause(T0)
        await asyncio.sleep(20)
        assert (handler.started, consumer.paused, await committed()) == ([0], [T0], [1])
        consumer.resume(T0)
        await asyncio.sleep(20)
    assert handler.finished == list(range(5))
