"""Kafka's timestamp limits and retention, with and without a patched clock in the test's process."""

import time

import freezegun
import pytest
import time_machine
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from ottla.client import sync
from ottla.errors import InvalidTimestamp

DAY = 86_400
each_tool = pytest.mark.parametrize("travel", [freezegun.freeze_time, time_machine.travel])


def send(producer, seconds_ahead=0):
    producer.send("t", b"x", timestamp_ms=int((time.time() + seconds_ahead) * 1000))


@each_tool
def test_the_future_begins_at_the_tests_time(ottla_broker, travel):
    with sync.Producer(ottla_broker.address) as producer:
        with travel("2100-01-01"):
            send(producer)
            ottla_broker.produce("seeded", "x", timestamp_ms=int(time.time() * 1000))
            with pytest.raises(InvalidTimestamp):
                send(producer, DAY)
        with pytest.raises(InvalidTimestamp):
            send(producer, DAY)


@each_tool
def test_retention_counts_from_the_tests_time(ottla_broker, travel):
    broker = ottla_broker
    broker.produce("old", "x", timestamp_ms=broker.now_ms - 8 * DAY * 1000)
    with sync.Producer(broker.address) as producer, travel("2020-01-01"):
        send(producer)
    admin = AdminClient(broker.client_config())
    change = ConfigEntry("retention.ms", str(3 * DAY * 1000), incremental_operation=AlterConfigOpType.SET)
    (altered,) = admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=[change])]).values()
    altered.result()
    broker.advance(DAY)
    broker.restore(broker.snapshot())
    broker.advance(DAY)
    assert (len(broker.records("t")), broker.records("old")) == (1, [])
    broker.advance(2 * DAY)
    assert broker.records("t") == []
