"""A share group moves from a real Kafka, which stores start offsets later than Ottla does."""

import pytest

from ottla.client import sync
from ottla.client.admin import ConfigResource
from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.support.polling import TIMEOUT_SECONDS

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600)]

WAIT_MS = TIMEOUT_SECONDS * 1000
WORKERS = ConfigResource.group("workers")


def add_jobs(broker, partition, numbers):
    with sync.Producer(broker.address) as producer:
        for number in numbers:
            producer.send("jobs", b"%d" % number, partition=partition)


def test_no_waiting_job_is_skipped_and_the_group_keeps_its_settings(tmp_path, start, new_mirror):
    kafka, target = start(KafkaBroker(tmp_path / "kafka")), start(OttlaBroker(tmp_path / "target"))
    settings = {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "3"}
    with sync.Admin(kafka.address) as admin:
        admin.create_topic("jobs", partitions=2)
        admin.alter_configs({WORKERS: settings})
    with sync.ShareConsumer(kafka.address, group="workers") as consumer:
        consumer.subscribe("jobs")
        for number in range(8):
            add_jobs(kafka, 0, [number])
            consumer.accept(consumer.next_record(WAIT_MS))
    add_jobs(kafka, 0, range(8, 12))
    add_jobs(kafka, 1, range(12, 16))  # the group has never finished a job of this partition
    with sync.Admin(kafka.address) as admin:
        admin.alter_configs({WORKERS: {"share.auto.offset.reset": "latest"}})

    mirror = new_mirror(kafka, target)
    mirror.call("run", "--until", "end")
    promoted = mirror.call("promote", "--quiet-seconds", "0").stderr
    assert "no start offset of share group workers in jobs-1" in promoted
    assert "groups whose offsets were copied: 1 (workers)" in promoted
    done = set()
    with sync.ShareConsumer(target.address, group="workers", value_deserializer=int) as consumer:
        consumer.subscribe("jobs")
        while not done >= set(range(8, 16)):
            consumer.accept(record := consumer.next_record(WAIT_MS))
            done.add(record.value)
    assert min(done) >= 7  # Kafka's stored offset is one write behind
    with sync.Admin(target.address) as admin:
        assert admin.describe_configs([WORKERS])[WORKERS]["share.delivery.count.limit"].value == "3"
