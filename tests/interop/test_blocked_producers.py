"""Each client's producer waits while the size cap blocks its topic, and then stores every record once and in order."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from urllib.request import urlopen

import confluent_kafka
import kafka
import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.admin import ConfigResource
from tests.interop.clients.client import run
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.server.metrics.harness import Samples
from tests.support.ports import find_free_port
from tests.support.process import started

CAP = "ottla.log.max.total.bytes"
VALUES = [b"%04d" % number * 500 for number in range(40)]
"""Enough for several batches in flight."""
BATCH_BYTES = 4096


def send_with_java(address):
    flags = f"--bootstrap-server {address} --topic orders --command-property batch.size={BATCH_BYTES}"
    flags += " --command-property retries=1000000"  # the tool lowers the client's default
    run(
        java(OUR_CLASS_PATH, "org.apache.kafka.tools.ConsoleProducer", *flags.split()), text=b"\n".join(VALUES).decode()
    )


def send_with_confluent(address, *, is_transactional=False):
    settings = {"bootstrap.servers": address, "enable.idempotence": True, "batch.size": BATCH_BYTES, "log_level": 0}
    producer = confluent_kafka.Producer(settings | ({"transactional.id": "x"} if is_transactional else {}))
    if is_transactional:
        producer.init_transactions(60)
        producer.begin_transaction()
    for value in VALUES:
        producer.produce("orders", value)
    assert not producer.flush(60)
    if is_transactional:
        producer.commit_transaction(60)


def send_with_kafka_python(address):
    producer = kafka.KafkaProducer(bootstrap_servers=address, enable_idempotence=True, batch_size=BATCH_BYTES)
    for future in [producer.send("orders", value) for value in VALUES]:
        future.get(60)
    producer.close()


def send_with_ottla(address):
    with sync.Producer(address, settings=ProducerSettings(batch_size=BATCH_BYTES)) as producer:
        for value in VALUES:
            producer.send("orders", value)


SENDERS = {
    "java": send_with_java,
    "librdkafka": send_with_confluent,
    "librdkafka in a transaction": partial(send_with_confluent, is_transactional=True),
    "kafka-python": send_with_kafka_python,
    "ottla": send_with_ottla,
}


@pytest.mark.usefixtures("kafka_python_sockets")
@pytest.mark.parametrize("client", SENDERS)
def test_a_producer_retries_until_the_block_ends(tmp_path, client):
    def set_cap(limit_bytes):
        assert not any(admin.alter_configs({ConfigResource.broker(None): {CAP: str(limit_bytes)}}).values())

    def has_been_refused():
        with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
            samples = Samples(response.read().decode())
        return sum(samples("ottla_request_errors_total", error="KAFKA_STORAGE_ERROR")) >= 6 or sending.done()

    port = find_free_port()
    settings = [f"ottla.http.address=127.0.0.1:{port}"]
    with ThreadPoolExecutor() as threads, started(tmp_path, *settings) as broker, sync.Admin(broker.address) as admin:
        admin.create_topic("orders", configs={"ottla.required.groups": "billing"})
        with sync.Producer(broker.address) as producer:
            for _ in range(2):
                producer.send("orders", bytes(700_000))
        set_cap(1_100_000)
        broker.wait_for_output("producers to orders wait")
        sending = threads.submit(SENDERS[client], broker.address)
        broker.wait_until(has_been_refused, "several refusals")
        assert not sending.done(), sending.result()
        set_cap(10_000_000)
        sending.result()
        with sync.Consumer(
            broker.address, group="billing", enable_auto_commit=True, isolation_level="read_committed"
        ) as consumer:
            consumer.subscribe("orders")
            records = []
            consumer.process(records.append, until_end=True)
        assert [record.value for record in records[2:]] == VALUES
