"""What a scrape reports after real client traffic."""

import json
import logging
import re
import time

import pytest

from ottla.cli.common.log_format import JsonLogLines
from ottla.client import (
    Admin,
    ClientProperties,
    Consumer,
    OffsetAndMetadata,
    Producer,
    ProducerSettings,
    TopicPartition,
)
from ottla.common.security.development import create_setup
from ottla.errors import KafkaError, SaslAuthenticationFailed, TopicAlreadyExists
from ottla.server.metrics.scrape import SAMPLES_PER_STEP
from tests.common.security.support import asynchronous
from tests.server.metrics.harness import monitored, scrape
from tests.support.pages import ROOT
from tests.support.share import ACCEPT, RELEASE, Queue
from tests.support.wire import broker_at

ORDERS = TopicPartition("orders", 0)
HOUR = 3600


async def produce_aged(server, *hours):
    """Write one batch whose records are this many hours old."""
    async with Producer(server.address) as producer:
        for age in hours:
            await producer.enqueue("orders", b"value", partition=0, timestamp_ms=int((time.time() - age * HOUR) * 1000))


async def lag(server):
    samples = await scrape(server)
    (records,), (seconds,) = samples("kafka_consumergroup_lag"), samples("ottla_consumergroup_lag_seconds")
    assert samples("kafka_consumergroup_lag_sum") == [records]
    return records, round(seconds / HOUR)


@asynchronous
async def test_a_share_groups_lag_counts_unfinished_records(tmp_path):
    async with monitored(tmp_path) as server, broker_at(server.address) as broker:
        worker = await (await Queue.create(broker, name="orders")).worker()
        await produce_aged(server, 9, 5, 2)
        await worker.fetch(max_wait_ms=8000)
        await worker.ack((0, 0, ACCEPT), (2, 2, ACCEPT))
        assert await lag(server) == (1, 5)


@asynchronous
async def test_records_that_a_share_group_gives_up_are_counted_by_group_and_topic(tmp_path):
    async with monitored(tmp_path) as server, broker_at(server.address) as broker:
        await broker.create("dlq.orders", configs={"errors.deadletterqueue.group.enable": "true"})
        queue = await Queue.create(broker, {"share.delivery.count.limit": 2}, name="orders")
        worker = await queue.worker()
        for offset, letters in enumerate(["", "dlq.orders"]):
            await queue.configure({"errors.deadletterqueue.topic.name": letters})
            await queue.add(1)
            for _ in range(2):
                await worker.fetch(max_wait_ms=8000)
                await worker.ack((offset, offset, RELEASE))
        samples, labels = await scrape(server), {"consumergroup": "orders", "topic": "orders"}
        assert samples("ottla_share_group_exhausted_records_total", **labels) == [2]
        assert samples("ottla_share_group_discarded_records_total", **labels) == [1]


@asynchronous
async def test_share_fetches_count_as_fetched_bytes(tmp_path):
    async with monitored(tmp_path) as server, broker_at(server.address) as broker:
        worker = await (await Queue.create(broker, name="orders")).worker()
        await produce_aged(server, 0)
        assert await worker.fetch(max_wait_ms=8000) == [(0, 0, 1)]
        samples = await scrape(server)
        assert samples("ottla_topic_fetched_bytes_total", topic="orders") == [len(worker.rows[0].records)]


@asynchronous
async def test_lag_is_exact_in_records_and_seconds(tmp_path):
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        await admin.create_topic("orders", partitions=2)  # partition 1 has no commit, and so no lag
        await produce_aged(server, 9, 5, 2)
        for offset, expected in ((1, (2, 5)), (3, (0, 0)), (99, (0, 0)), (0, (3, 9))):
            await admin.groups.commit("g", {ORDERS: OffsetAndMetadata(offset)})
            assert await lag(server) == expected
        await admin.delete_records({ORDERS: 2})
        assert await lag(server) == (1, 2)


@asynchronous
async def test_a_required_group_lags_by_all_records_where_it_has_no_offset(tmp_path):
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        await admin.create_topic("orders", configs={"ottla.required.groups": "g"})
        await produce_aged(server, 9, 5, 2)
        assert await lag(server) == (3, 9)
        await admin.groups.committed("g")  # creates the offsets topic, and so a coordinator
        assert await lag(server) == (3, 9)
        assert "kafka_consumergroup_current_offset" not in (await scrape(server)).text
        await admin.groups.commit("g", {ORDERS: OffsetAndMetadata(1)})
        assert await lag(server) == (2, 5)
        await admin.grow_topics({"orders": 2})
        assert (await scrape(server))("kafka_consumergroup_lag") == [2, 0]


@asynchronous
async def test_open_transactions_and_their_trailing_marker(tmp_path):
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        async with Producer(server.address, settings=ProducerSettings(transactional_id="t")) as producer:
            async with producer.transaction():
                await producer.send("orders", b"value")
                assert (await scrape(server))("ottla_open_transactions") == [1]
            await admin.transactions.fence("t")  # waits for the markers
        await admin.groups.commit("g", {ORDERS: OffsetAndMetadata(1)})
        samples = await scrape(server)
        assert samples("ottla_open_transactions") == samples("ottla_consumergroup_lag_seconds") == [0]
        assert samples("kafka_consumergroup_lag") == [1]


@asynchronous
async def test_series_disappear_with_their_topic_and_group(tmp_path):
    group = 'a "group"\n\\ ottla_ready 0'
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        await admin.create_topic("orders", partitions=SAMPLES_PER_STEP + 1)
        await admin.groups.commit(group, {ORDERS: OffsetAndMetadata(0)})
        samples = await scrape(server)
        assert samples("kafka_consumergroup_members", consumergroup=group) == [0]
        assert samples("kafka_topic_partition_current_offset", topic="orders") == [0] * (SAMPLES_PER_STEP + 1)
        assert samples.text.count("# TYPE kafka_topic_partition_current_offset ") == 1
        await admin.delete_topics(["orders"])
        assert "orders" not in (await scrape(server)).text
        await admin.groups.delete([group])
        assert "consumergroup" not in (await scrape(server)).text


@pytest.mark.parametrize("timestamps", ["CreateTime", "LogAppendTime"], ids=["fast path", "general path"])
@asynchronous
async def test_traffic_is_counted(tmp_path, timestamps):
    async with monitored(tmp_path, {"log.message.timestamp.type": timestamps}) as server:
        for _ in range(3):
            await produce_aged(server, 0)
        async with Consumer(server.address, auto_offset_reset="earliest") as consumer:
            await consumer.assign_topics("orders")
            await consumer.next_record()
        samples = await scrape(server)
        size = (tmp_path / "data/orders-0" / f"{0:020}.log").stat().st_size
    assert samples("ottla_requests_total", api="Produce") == samples("ottla_topic_produced_records_total") == [3]
    assert samples("ottla_request_duration_seconds_bucket", api="Produce", le="+Inf") == [3]
    assert samples("ottla_topic_produced_bytes_total") == samples("ottla_topic_fetched_bytes_total") == [size]
    assert samples("ottla_flush_duration_seconds_count")[0] >= 3


@asynchronous
async def test_failures_are_counted_and_attributed_to_their_client(tmp_path):
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        await admin.create_topic("orders")
        for _ in range(2):
            with pytest.raises(TopicAlreadyExists):
                await admin.create_topic("orders")
        await admin.describe_topics(["missing"])
        async with Consumer(server.address, auto_offset_reset="none") as consumer:
            await consumer.assign([ORDERS])
            consumer.seek(ORDERS, 7)
            with pytest.raises(KafkaError):
                await consumer.next_record()
        assert (await scrape(server))("ottla_request_errors_total", api="CreateTopics") == [2]
        failures = {one.api: one for client in server.metrics.clients.snapshot() for one in client.failures}
    assert (failures["CreateTopics"].reason, failures["CreateTopics"].times) == ("Topic 'orders' already exists.", 2)
    assert (failures["Metadata"].error, failures["Metadata"].topic) == ("UNKNOWN_TOPIC_OR_PARTITION", "missing")
    assert (failures["Fetch"].error, failures["Fetch"].partition) == ("OFFSET_OUT_OF_RANGE", 0)


@asynchronous
async def test_failed_logins_and_certificate_expiry(tmp_path):
    setup = create_setup(tmp_path / "security", port=0)

    async with monitored(tmp_path, setup.server) as server:
        wrong = ClientProperties({**setup.librdkafka, "sasl.password": "hunter2", "bootstrap.servers": server.address})
        with pytest.raises(SaslAuthenticationFailed):
            async with Admin(server.address, cluster=wrong.cluster_settings()):
                pass
        samples, (client,) = await scrape(server), server.metrics.clients.snapshot()
    assert samples("ottla_authentication_failures_total", layer="sasl") == [1]
    assert min(samples("ottla_certificate_expiry_timestamp_seconds")) > time.time()
    assert client.failures[0].error == "SASL_AUTHENTICATION_FAILED"
    assert "hunter2" not in repr(client)


def test_every_metric_is_documented():
    page = (ROOT / "docs/reference/metrics.md").read_text()
    source = "".join(path.read_text() for path in (ROOT / "src/ottla/server/metrics").glob("*.py"))
    assert set(re.findall(r'Family\(\s*"(\w+)"', source)) == set(re.findall(r"^\| `(\w+_\w+)` \|", page, re.MULTILINE))


def test_a_json_log_line_keeps_untrusted_text_in_its_field():
    record = logging.makeLogRecord({"msg": "from %s", "args": ('a"\n\x9b',), "peer": "::1", "level": "forged"})
    record.levelname = "INFO"
    line = JsonLogLines().format(record)
    assert line.isprintable()
    assert json.loads(line).items() >= {"message": 'from a"\n\x9b', "peer": "::1", "level": "INFO"}.items()
