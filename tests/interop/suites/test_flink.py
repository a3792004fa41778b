"""A stateful Flink job with an exactly-once sink, through a task failure and kill -9 of the broker."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.interop.brokers import ROOT
from tests.interop.clients.jvm import java
from tests.support.process import ServerProcess

pytestmark = pytest.mark.suites

CLASS_PATH = (f"{ROOT}/.cache/interop/flink", f"{ROOT}/.cache/interop/flink/lib/*")
PARTITIONS = 2


def test_the_committed_output_equals_the_input(start_broker, tmp_path):
    broker = start_broker()
    common = {"bootstrap.servers": broker.address, "log_level": 0, "reconnect.backoff.max.ms": 500}
    admin = AdminClient(common)
    for created in admin.create_topics([NewTopic(name, PARTITIONS, 1) for name in ("flink-in", "flink-out")]).values():
        created.result()
    producer = Producer({**common, "enable.idempotence": True})
    reader = Consumer({**common, "group.id": "reader", "isolation.level": "read_committed"})
    reader.assign([TopicPartition("flink-out", partition, 0) for partition in range(PARTITIONS)])
    sent, output = [], []

    def feed(*last):
        for value in [*map(str, range(len(sent), len(sent) + 1000)), *last]:
            producer.produce("flink-in", value, partition=len(sent) % PARTITIONS)
            sent.append(value)
        assert producer.flush(120) == 0

    def has_caught_up():
        output.extend(record.value().decode().split() for record in reader.consume(1000, 0.1) if not record.error())
        return {value for _, value in output} >= set(sent)

    def crash_broker():
        feed()
        broker.kill()
        broker.start()

    with closing(reader), ServerProcess(java(CLASS_PATH, "NumberRecords", broker.address), tmp_path / "log") as job:
        for step in (feed, lambda: feed("fail"), crash_broker, feed):
            step()
            job.wait_until(has_caught_up, "the job's output", seconds=300)

    assert "failing on purpose" in job.printed
    assert sorted(value for _, value in output) == sorted(sent)
    assert sorted(int(count) for count, _ in output) == list(range(len(sent)))
