"""`Consumer.status` says whether a worker can do its job, and `ConsumerCollector` serves that to Prometheus."""

import asyncio
import threading
from unittest.mock import patch

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from ottla.client import Consumer, ConsumerCollector, FetchSettings, Retry, sync
from ottla.client.consumer import commit_sender
from ottla.client.consumer.consumer import core_of
from ottla.client.sync import metrics
from ottla.common.protocol.apis import ApiKey
from ottla.errors import GroupAuthorizationFailed
from tests.client.worker.processing import FOREVER, PROTOCOLS, T0, Handler, distinct, fill, member, processing
from tests.simulation.applications.scripted import staged
from tests.support.polling import until

pytestmark = pytest.mark.slow


def fail_requests(script, keys, *, is_silent):
    """Have the broker ignore these requests, or close their connections."""

    def ignores(socket, api_key):
        if api_key in keys and not is_silent:
            script.loop.call_soon(socket.broker_end.abort)
        return api_key in keys

    script.stage.network.is_silent = ignores


async def problems_within(consumer, seconds):
    """Return every kind of problem that the status shows during that time."""
    kinds = set()
    for _ in range(seconds):
        await asyncio.sleep(1)
        kinds.update(consumer.status().problems)
    return kinds


def registry_of(consumers):
    registry = CollectorRegistry()
    registry.register(ConsumerCollector(consumers))
    return registry


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("is_full", [False, True], ids=["idle", "not fetched"])
@staged
async def test_a_leader_that_cannot_be_reached_is_a_problem_and_makes_the_lag_unknown(script, is_silent, is_full):
    await fill(script, distinct(8 * is_full))
    consumer = member()
    async with processing(consumer, Handler(default=FOREVER), max_pending_records=1, drain_timeout_ms=0):
        await asyncio.sleep(1)
        fail_requests(script, (ApiKey.FETCH, ApiKey.LIST_OFFSETS), is_silent=is_silent)
        assert await problems_within(consumer, 9) == set()
        await asyncio.sleep(30 if is_silent else 10)
        status = consumer.status()
        assert (status.is_healthy, status.membership, status.partitions[T0].lag) == (False, "member", None)
        assert status.problems["fetch"].startswith("cannot read partition t-0 for ")
        assert "127.0.0.1:9092" in status.problems["fetch"]
        script.stage.network.heal()
        await asyncio.sleep(45)
        assert (consumer.status().problems, consumer.status().partitions[T0].lag) == ({}, 8 * is_full)


@pytest.mark.parametrize("fault", ["refused", "disconnected", "silent"])
@staged
async def test_commits_that_fail_are_a_problem_until_one_succeeds(script, fault):
    async def refuse(link, offsets, *arguments):
        return dict.fromkeys(offsets, GroupAuthorizationFailed())

    await fill(script, distinct(200), partitions=2)
    consumer = member()
    async with processing(consumer, Handler(), concurrency=2):
        with patch.object(
            commit_sender, "commit_offsets", refuse if fault == "refused" else commit_sender.commit_offsets
        ):
            fail_requests(script, () if fault == "refused" else (ApiKey.OFFSET_COMMIT,), is_silent=fault == "silent")
            await asyncio.sleep(40 if fault == "silent" else 20)
            for _ in range(80):
                assert consumer.status().problems["commit"].startswith("cannot commit partition t-")
                await asyncio.sleep(1)
        script.stage.network.heal()
        await asyncio.sleep(45)
        assert consumer.status().is_healthy


@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_slow_handlers_a_slow_network_long_polls_and_a_restart_are_no_problem(script, protocol):
    await fill(script, distinct(3))
    group = core_of(script.consumer(protocol)).group_settings
    settings = FetchSettings(fetch_max_wait_ms=25_000, auto_offset_reset="earliest")
    consumer = Consumer(script.stage.network.bootstrap(9092), group=group, settings=settings)
    async with processing(consumer, Handler({1: FOREVER}, default=20), concurrency=2, drain_timeout_ms=0):
        await script.world.machine.stop()
        assert await problems_within(consumer, 3) == set()
        assert await script.world.machine.start() is None
        assert await problems_within(consumer, 60) == set()
        script.stage.network.max_delay_seconds = 4
        assert await problems_within(consumer, 400) == set()
        script.stage.network.heal()


@pytest.mark.parametrize(("failures", "expected"), [(2, set()), (5, {"handler"})])
@staged
async def test_a_record_that_keeps_failing_is_a_problem_but_one_that_waits_is_not(script, failures, expected):
    def handle(record):
        attempts.append(record.offset)
        if len(attempts) <= failures:
            raise ConnectionError

    await fill(script, distinct(1))
    consumer, attempts = member(), []
    async with processing(consumer, handle, on_error=lambda _: Retry(20_000)):
        assert await problems_within(consumer, 110) == expected
        assert consumer.status().is_healthy


@staged
async def test_the_status_follows_a_consumer_from_its_start_to_its_end(script):
    await fill(script, distinct(2))
    consumer = member(enable_auto_commit=True)
    assert "no subscription" in consumer.status().problems["stopped"]
    await script.world.machine.stop()
    await consumer.subscribe("t")
    task = asyncio.create_task(consumer.process(Handler({0: 10}, errors={0: LookupError("private")})))
    await asyncio.sleep(70)
    assert "has not joined group g yet" in consumer.status().problems["membership"]
    assert "127.0.0.1:9092" in consumer.status().problems["membership"]
    assert await script.world.machine.start() is None
    await asyncio.sleep(8)
    assert consumer.status().is_healthy
    with pytest.raises(LookupError):
        await task
    assert consumer.status().problems == {"stopped": "`process` has ended with LookupError"}
    await consumer.next_record()
    assert consumer.status().is_healthy
    await consumer.close()
    assert consumer.status().problems == {"stopped": "the consumer is closed"}


# ---- the collector


@staged
async def test_the_collector_reports_the_status_and_forgets_revoked_partitions(script):
    await fill(script, "aaab")
    consumer, partition = member(), {"topic": "t", "partition": "0"}
    sample = registry_of(consumer).get_sample_value
    assert (sample("consumer_healthy"), sample("consumer_problem", {"kind": "stopped"})) == (0, 1)
    async with processing(consumer, Handler({1: FOREVER}), concurrency=8, drain_timeout_ms=0):
        await asyncio.sleep(20)
        assert (sample("consumer_healthy"), sample("consumer_in_contact"), sample("consumer_dead_letters_total")) == (
            1,
            1,
            0,
        )
        assert (sample("consumer_lag", partition), sample("consumer_pending_records", partition)) == (2, 2)
        assert 20 < sample("consumer_oldest_pending_seconds", partition) < 21
    assert (sample("consumer_healthy"), sample("consumer_lag", partition)) == (0, None)


def test_the_collector_serves_both_kinds_of_consumer_on_another_thread(ottla_broker, monkeypatch):
    async def main():
        async with Consumer(ottla_broker.address) as consumer:
            await consumer.assign([T0])
            await until(lambda: consumer.lag(T0) == 0)
            registry = registry_of({"asyncio": consumer, "blocking": blocking})
            monkeypatch.setattr(metrics, "LOOP_SECONDS", 60)
            texts.append(await asyncio.to_thread(generate_latest, registry))
            monkeypatch.setattr(metrics, "LOOP_SECONDS", 0.01)
            scraper = threading.Thread(target=lambda: texts.append(generate_latest(registry)))
            scraper.start()
            scraper.join()  # blocks the loop
            with pytest.raises(ValueError, match="Duplicated"):
                registry.register(ConsumerCollector(consumer))

    texts = []
    ottla_broker.create_topic("t")
    with sync.Consumer(ottla_broker.address) as blocking:
        blocking.assign([T0])
        asyncio.run(main())
    assert b'consumer_lag{consumer="asyncio",partition="0",topic="t"} 0.0' in texts[0]
    assert b'consumer_healthy{consumer="asyncio"} 1.0\nconsumer_healthy{consumer="blocking"} 1.0' in texts[0]
    assert b'consumer_healthy{consumer="asyncio"} 0.0\nconsumer_healthy{consumer="blocking"} 1.0' in texts[1]
