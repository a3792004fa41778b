"""Other share consumers and Kafka's tools on Ottla, ours on Kafka, and a directory that moves between them."""

import asyncio
import subprocess
from contextlib import closing

import confluent_kafka
import pytest

from ottla.testing import EmbeddedBroker
from tests.client.share_conformance import Jobs, ShareConsumerConformance
from tests.interop.brokers import ROOT, KafkaBroker, OttlaBroker
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.interop.tool_runner import ToolRunner
from tests.support.polling import until
from tests.support.share import ACCEPT, FLAGS, REJECT, RELEASE, Queue
from tests.support.wire import batches_of, broker_at

WORKERS = {"java": java(OUR_CLASS_PATH, "ShareWorker"), "franz-go": [ROOT / ".cache/interop/franz-share"]}


@pytest.fixture
def address(kafka):
    return kafka.address


def output_of(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=90, check=True).stdout.splitlines()


@pytest.mark.parametrize("name", WORKERS)
def test_every_acknowledgement_type(ottla, name):
    jobs = Jobs(ottla.address, name, ["ACCEPT", "RELEASE", "REJECT", "RENEW"])
    lines = [line.split(maxsplit=1)[1] for line in output_of(*WORKERS[name], ottla.address, name, "4")]
    assert (sorted(lines), jobs.lag()) == (["ACCEPT 1", "REJECT 1", "RELEASE 2", "RENEW 1"], [0])


@pytest.mark.parametrize("name", WORKERS)
def test_a_record_limit_gets_each_job_of_a_large_batch(ottla, name):
    async def fill():
        async with broker_at(ottla.address) as broker:
            await broker.append(jobs.name, *[b"ACCEPT", b"RELEASE"] * 20, key=bytes(2000))

    jobs = Jobs(ottla.address, f"{name}-excerpts")
    asyncio.run(fill())
    lines = output_of(*WORKERS[name], ottla.address, jobs.name, "40", "3")
    assert (sorted(lines), jobs.lag()) == (["finished ACCEPT 1"] * 20 + ["finished RELEASE 2"] * 20, [0])


def test_librdkafka(ottla):
    jobs, values = Jobs(ottla.address, "librdkafka", range(1200)), []
    with confluent_kafka.ShareConsumer({"bootstrap.servers": ottla.address, "group.id": jobs.name}) as consumer:
        consumer.subscribe([jobs.name])
        while len(values) < 1200:
            values += (int(message.value()) for message in consumer.poll(1))
        assert not any(consumer.commit_sync().values())
    assert (values, jobs.lag()) == (list(range(1200)), [0])


def test_the_console_share_consumer(ottla):
    jobs = Jobs(ottla.address, "console", range(3000), partitions=3)
    flags = f"--bootstrap-server {ottla.address} --topic console --group console --max-messages 3000"
    lines = output_of(*java(OUR_CLASS_PATH, "org.apache.kafka.tools.consumer.ConsoleShareConsumer", *flags.split()))
    assert sorted(map(int, lines)) == list(range(3000))
    assert not any(jobs.lag())


def test_java_gets_a_job_again_whose_acceptance_a_disturbance_has_refused():
    with EmbeddedBroker(disturb="lost-commit") as broker:
        Jobs(broker.address, "q", ["job"])
        flags = f"--bootstrap-server {broker.address} --topic q --group q --max-messages 2"
        command = java(OUR_CLASS_PATH, "org.apache.kafka.tools.consumer.ConsoleShareConsumer", *flags.split())
        assert output_of(*command).count("job") == 2
        broker.wait_for_zero_lag("q")


def test_the_share_group_tool_prints_the_same(ottla, kafka, tmp_path):
    async def transcript(address):
        async with broker_at(address) as broker:
            queue = await Queue.create(broker, name="tool", partitions=2)
            await queue.add(5)
            await queue.heartbeat("a")
            with closing(ToolRunner(address, tmp_path / "log")) as tools:

                def run(*commands):
                    return [tools.run("kafka-share-groups", "--group", "tool", *one.split()) for one in commands]

                printed = run("--describe --members --verbose", "--describe --state --verbose")
                await queue.heartbeat("a", -1)
                printed += run("--reset-offsets --topic tool --to-latest --execute")
                await queue.add(2)
                return printed + run("--describe --verbose", "--delete-offsets --topic tool", "--describe", "--delete")

    ours = asyncio.run(transcript(ottla.address))
    assert ours == asyncio.run(transcript(kafka.address))
    assert "tool tool 0 0 5 2" in ours[3]


def test_dead_letters_equal_kafkas(ottla, kafka):
    async def letters(address):
        async with broker_at(address) as broker:
            await broker.create("dlq.dead", configs={"errors.deadletterqueue.group.enable": "true"})
            settings = {
                "errors.deadletterqueue.topic.name": "dlq.dead",
                "errors.deadletterqueue.copy.record.enable": True,
            }
            queue = await Queue.create(broker, settings | {"share.delivery.count.limit": 2}, name="dead")
            await broker.append("dead", b"a", b"b", keys=[b"k", None], headers=(("h", b"v"),))
            worker = await queue.worker()
            for acknowledgement in ((0, 1, REJECT, RELEASE), (1, 1, RELEASE)):
                await worker.fetch(max_wait_ms=8000)
                await worker.ack(acknowledgement)
            await queue.finished()
            batches = batches_of(await broker.fetch("dlq.dead", 0))
            return {record.value: (record.key, record.headers) for batch in batches for record in batch.records()}

    ours = asyncio.run(letters(ottla.address))
    assert len(ours) == 2
    assert ours == asyncio.run(letters(kafka.address))


def test_a_group_continues_when_its_directory_moves(tmp_path):
    steps = [
        (OttlaBroker, [(0, 5, 1)], [(0, 5, ACCEPT, RELEASE, REJECT, RELEASE, RELEASE, ACCEPT)]),
        (KafkaBroker, [(1, 1, 2), (3, 4, 2)], [(1, 1, RELEASE), (3, 4, ACCEPT, RELEASE)]),
        (OttlaBroker, [(1, 1, 3), (4, 4, 3)], [(1, 1, ACCEPT), (4, 4, ACCEPT)]),
    ]

    async def step(address, queue, expected, acknowledgements):
        async with broker_at(address) as wire_broker:
            if queue is None:
                queue = await Queue.create(wire_broker)
                await queue.add(6)
                await queue.heartbeat("a")
            queue.broker = wire_broker

            async def is_still_member():
                return (await queue.heartbeat("a", 2)).member_epoch == 2

            await until(is_still_member)
            worker = await queue.worker()
            assert await worker.fetch(max_wait_ms=8000) == expected
            assert await worker.ack(*acknowledgements) is None
            return queue

    queue = None
    for kind, *rest in steps:
        broker = kind(tmp_path, *FLAGS)
        try:
            broker.start()
            queue = asyncio.run(step(broker.address, queue, *rest))
        finally:
            broker.stop()


class TestOnKafka(ShareConsumerConformance):
    pass
