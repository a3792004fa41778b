"""The handler's metrics in `ConsumerCollector`."""

from itertools import count

import pytest
from prometheus_client import CollectorRegistry, generate_latest

from ottla.client import Batched, ConsumerCollector, DeadLetters, NewRecord, ProducerSettings, Retry, sync
from tests.client.worker.processing import Handler, distinct, fill, member, process
from tests.simulation.applications.scripted import staged

POLICY = DeadLetters("dead", bad=LookupError)


def registry_of(consumers):
    registry = CollectorRegistry()
    registry.register(ConsumerCollector(consumers))
    return registry


def totals_of(consumer):
    """Return the handled records, the failed attempts and the calls."""
    names = ("handled_records_total", "failed_attempts_total", "handler_seconds_count")
    return tuple(registry_of(consumer).get_sample_value(f"consumer_{name}") for name in names)


@staged
async def test_a_retry_is_a_failed_attempt_and_the_totals_outlast_the_consumer(script):
    await fill(script, distinct(3))
    calls, consumer = count(), member()
    await process(consumer, lambda _: Retry(10) if next(calls) < 2 else None)
    assert totals_of(consumer) == (3, 2, 5)


@pytest.mark.parametrize(("is_batched", "calls"), [(False, 3), (True, 2)])
@staged
async def test_a_record_that_cannot_be_decoded_fails_once_without_a_call(script, is_batched, calls):
    await fill(script, distinct(4))
    consumer = member(value_deserializer=lambda value: 1 / (int(value) - 1))
    await process(consumer, Batched(lambda _: None) if is_batched else lambda _: None, on_error=POLICY)
    assert totals_of(consumer) == (3, 1, calls)


@staged
async def test_a_replay_counts_its_letters_but_no_receipts_or_marks(script):
    await fill(script, distinct(2))
    await process(member(), Handler(errors={0: KeyError(), 1: KeyError()}), on_error=POLICY)
    async with member() as consumer:
        await consumer.replay(Handler(errors={1: KeyError()}), POLICY)
        await consumer.replay(Handler(), POLICY)
    assert totals_of(consumer) == (2, 1, 3)


def test_a_record_of_a_batch_whose_output_is_refused_is_not_handled(ottla_broker):
    ottla_broker.create_topic("out")
    with sync.Producer(ottla_broker.address) as producer:
        producer.send_many("t", ["good", "bad"])

    def copy(records):
        return [NewRecord("out", b"" if record.value == b"good" else object()) for record in records]

    settings = ProducerSettings(transactional_id="s")
    with sync.Consumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        with sync.Producer(ottla_broker.address, settings=settings) as producer:
            consumer.transform(Batched(copy), producer, on_error=DeadLetters("dead", bad=TypeError), until_end=True)
        assert totals_of(consumer) == (1, 1, 1)


def test_the_threads_of_a_queue_lose_no_count(ottla_broker):
    with sync.Producer(ottla_broker.address) as producer:
        producer.send_many("t", ["job"] * 500)
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(lambda _: None, concurrency=8, until_end=True)
        assert totals_of(consumer) == (500, 0, 500)


@staged
async def test_the_histogram_is_cumulative_and_a_bucket_includes_its_bound(script):
    consumer = member()
    meter = consumer._running_call.meter
    for seconds in (0.0005, 0.5, 0.75, 1000):
        meter.add_call(seconds, 1)
    text = generate_latest(registry_of({"a": consumer})).decode()
    assert "# TYPE consumer_handler_seconds histogram" in text
    for bound, calls in [("0.001", 1), ("0.25", 1), ("0.5", 2), ("1.0", 3), ("300.0", 3), ("+Inf", 4)]:
        assert f'consumer_handler_seconds_bucket{{consumer="a",le="{bound}"}} {calls}.0' in text
    assert 'consumer_handler_seconds_sum{consumer="a"} 1001.2505' in text
