"""Corruption as an operator meets it: in a real directory, through `ottla ready` and `ottla storage repair`."""

import json
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.support.process import OTTLA, started


def ottla(*words):
    return subprocess.run([*OTTLA, *map(str, words)], capture_output=True, text=True, timeout=60, check=False)


def produce(broker, topic, *values):
    producer = Producer({"bootstrap.servers": broker.address, "linger.ms": 0})
    for value in values:
        producer.produce(topic, value)
        assert producer.flush(30) == 0


@pytest.mark.slow
def test_a_killed_broker_keeps_a_corrupt_log_until_it_is_repaired(tmp_path):
    values = [b"record-%02d" % number for number in range(20)]
    with started(tmp_path, "ottla.flush.policy=os") as broker:  # no flush, checkpoint or journal vouches for them
        produce(broker, "t", *values)
    segment = tmp_path / "t-0" / f"{0:020}.log"
    corrupt = segment.read_bytes().replace(b"record-10", b"secord-10")
    segment.write_bytes(corrupt)

    with started(tmp_path) as broker:
        produce(broker, "other", b"unaffected")
        probe = ottla("ready", "--timeout", 1, "-b", broker.address)
        assert probe.returncode
        assert "corruption at offset 10" in broker.printed
    assert "lost offset 10" in ottla("storage", "repair", "--dry-run", tmp_path).stdout
    assert segment.read_bytes() == corrupt
    (lost,) = (one for one in json.loads(ottla("storage", "repair", "--json", tmp_path).stdout) if one["loses_bytes"])
    assert b"secord-10" in Path(lost["saved_as"]).read_bytes()

    with (
        started(tmp_path) as broker,
        closing(
            Consumer(
                {"bootstrap.servers": broker.address, "group.id": "g", "enable.auto.commit": False, "check.crcs": True}
            )
        ) as consumer,
    ):
        produce(broker, "t", b"new")
        consumer.assign([TopicPartition("t", 0, 0)])
        received = {message.offset(): message.value() for message in consumer.consume(20, 30)}
        assert received == {offset: value for offset, value in enumerate([*values, b"new"]) if offset != 10}
