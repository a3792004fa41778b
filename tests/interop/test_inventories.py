"""Kafka ignores the inventories, and what it deletes meanwhile is not taken for a loss."""

import subprocess

from ottla.client import sync
from ottla.server.storage.fs.file_names import INVENTORY
from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.interop.clients import Row
from tests.interop.clients.confluent import ConfluentClient
from tests.support.polling import wait_until
from tests.support.process import OTTLA


def test_a_directory_on_which_kafka_has_run_is_taken_as_it_is(tmp_path):
    rows = [Row("key", f"value-{number}") for number in range(3)]
    broker = OttlaBroker(tmp_path / "ottla")
    kafka = KafkaBroker(tmp_path / "kafka", "log.initial.task.delay.ms=0", "log.retention.check.interval.ms=200")
    kafka.data = broker.data
    broker.start()
    try:
        with sync.Admin(broker.address) as admin:
            admin.create_topic("t", configs={"segment.ms": "1", "retention.bytes": "1"})
        for row in rows:
            ConfluentClient(broker.address).produce("t", [row])
    finally:
        broker.stop()
    inventory = (broker.data / "t-0" / INVENTORY).read_bytes()
    assert b"segment 0 1 " in inventory

    kafka.start()
    try:
        wait_until(lambda: len(list(broker.data.glob("t-0/*.log"))) == 1)
    finally:
        kafka.kill()  # before it has noted the new start offset in a checkpoint
    assert (broker.data / "t-0" / INVENTORY).read_bytes() == inventory
    verified = subprocess.run([*OTTLA, "storage", "verify", broker.data], capture_output=True, text=True, check=False)
    assert "records" not in verified.stdout

    broker.start()
    try:
        with sync.Consumer(broker.address, auto_offset_reset="earliest") as consumer:
            consumer.assign_topics("t")
            assert consumer.next_record(30_000).value == b"value-2"
    finally:
        broker.stop()
    subprocess.run([*OTTLA, "storage", "verify", broker.data], check=True)
