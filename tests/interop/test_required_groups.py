"""A required group gets every record with each client, although all of them start at the end by default."""

import logging
from contextlib import closing

import confluent_kafka
import pytest

from ottla.client import GroupSettings, TopicPartition, sync
from ottla.testing import EmbeddedBroker
from tests.interop.clients.client import run
from tests.interop.clients.jvm import OUR_CLASS_PATH, java
from tests.support.polling import wait_until

EIGHT_DAYS = 8 * 86_400


def read_with_java(address, kind, count):
    flags = f"--bootstrap-server {address} --topic orders --group billing --max-messages {count}"
    if kind != "share":
        flags += f" --command-property group.protocol={kind}"
    tool = "ConsoleShareConsumer" if kind == "share" else "ConsoleConsumer"
    return run(java(OUR_CLASS_PATH, f"org.apache.kafka.tools.consumer.{tool}", *flags.split())).split()


def read_with_confluent(address, kind, count):
    settings, values = {"bootstrap.servers": address, "group.id": "billing"}, []
    is_share = kind == "share"

    def has_read_all():
        messages = consumer.poll(0.2) if is_share else consumer.consume(timeout=0.2)
        values.extend(message.value().decode() for message in messages)
        return len(values) >= count

    if is_share:
        consumer = confluent_kafka.ShareConsumer(settings)
    else:
        consumer = confluent_kafka.Consumer(settings | {"group.protocol": kind})
    with closing(consumer):
        consumer.subscribe(["orders"])
        wait_until(has_read_all, lambda: f"{count} records, not only {values}")
        if is_share:
            consumer.commit_sync()
    return values


def read_with_ottla(address, kind, count):
    records = []
    if kind == "share":
        consumer = sync.ShareConsumer(address, group="billing")
    else:
        consumer = sync.Consumer(
            address, group=GroupSettings(group_id="billing", group_protocol=kind, enable_auto_commit=True)
        )
    with consumer:
        consumer.subscribe("orders")
        consumer.process(records.append, until_end=True)
    return [record.value.decode() for record in records]


def test_a_reset_to_the_current_offset_keeps_the_backlog_of_a_group_without_offsets():
    with EmbeddedBroker() as broker, sync.Admin(broker.address) as admin:
        broker.create_topic("orders", 1, configs={"ottla.required.groups": "billing"})
        broker.produce("orders", "unread")
        assert admin.groups.committed("billing") == {}
        flags = f"--bootstrap-server {broker.address} --group billing --topic orders --reset-offsets --to-current"
        run(
            java(
                OUR_CLASS_PATH,
                "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
                *flags.split(),
                "--execute",
            )
        )
        assert [one.offset for one in admin.groups.committed("billing").values()] == [0]


@pytest.mark.parametrize("kind", ["classic", "consumer", "share"])
@pytest.mark.parametrize("read", [read_with_java, read_with_confluent, read_with_ottla])
def test_a_group_that_starts_late_and_stays_away_gets_each_record_once(read, kind, caplog):
    with EmbeddedBroker() as broker, sync.Admin(broker.address) as admin:
        broker.create_topic("orders", 1, configs={"ottla.required.groups": "billing"})
        for value in ("trimmed", "a", "b"):
            broker.produce("orders", value)
        admin.delete_records({TopicPartition("orders", 0): 1})  # so that the first record is not at offset 0
        broker.advance(EIGHT_DAYS)
        assert read(broker.address, kind, 2) == ["a", "b"]

        admin.grow_topics({"orders": 2})
        broker.produce("orders", "c", partition=0)
        broker.produce("orders", "d", partition=1)
        broker.advance(EIGHT_DAYS)
        assert sorted(read(broker.address, kind, 2)) == ["c", "d"]

        broker.advance(EIGHT_DAYS)
        assert broker.records("orders") == []
    of_client = [record for record in caplog.records if record.name.startswith("ottla.client")]
    assert [record.getMessage() for record in of_client if record.levelno >= logging.WARNING] == []
