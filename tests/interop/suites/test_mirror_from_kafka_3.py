"""A migration from Kafka 3.9, whose protocol versions, settings and transactions differ from those of 4.4."""

import os
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from ottla.client.sync import Admin
from ottla.model import TopicPartition
from tests.interop.brokers import ROOT, KafkaBroker, OttlaBroker
from tests.interop.mirror.applications import (
    TransactionalLoad,
    contents,
    create_topic,
    new_producer,
    numbered,
    send,
)
from tests.interop.mirror.commands import Mirror
from tests.support.offsets import offsets
from tests.support.polling import wait_until

pytestmark = [
    pytest.mark.suites,
    pytest.mark.skipif(os.environ.get("OTTLA_INTEROP_BROKER") == "kafka", reason="the target is always Ottla"),
]

KAFKA_3_HOME = Path(os.environ.get("KAFKA_3_HOME", ROOT / ".cache/kafka-3.9.1"))
TOPICS = ("forecasts", "late", "orders", "trimmed")
ORDERS = TopicPartition("orders", 0)


@pytest.fixture
def clusters(tmp_path):
    few_partitions = ("offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1")
    source = KafkaBroker(tmp_path / "source", *few_partitions, home=KAFKA_3_HOME)
    target = OttlaBroker(tmp_path / "target")
    with ExitStack() as stack:
        for broker in (source, target):
            stack.callback(broker.stop)
            broker.start()
        yield source, target, stack.enter_context(closing(Mirror(source, target, tmp_path / "copier.log")))


def test_a_migration_from_kafka_3_9_is_exact(clusters):
    source, target, mirror = clusters
    tomorrow_ms = int(time.time() * 1000) + 86_400_000
    create_topic(source.address, "orders", [1], [1])
    for name in ("forecasts", "trimmed"):
        create_topic(source.address, name, [1])
    send(new_producer(source.address), "forecasts", [("rain", "rain")], timestamp=tomorrow_ms)
    send(new_producer(source.address, compression_type="zstd"), "trimmed", numbered("a", 10))
    load = TransactionalLoad(source.address, "orders", 2)
    load.write(3)
    with Admin(source.address) as admin:
        admin.delete_records({TopicPartition("trimmed", 0): 5})
        admin.groups.commit("billing", {ORDERS: 2})

    preview = mirror.json("run", "--dry-run")["preview"]
    assert [one["topic"] for one in preview["topics"]] == ["forecasts", "orders", "trimmed"]
    assert "timestamps" in [one["kind"] for one in preview["not_copied"]]
    mirror.call("run", "--until", "end")
    create_topic(source.address, "late", [1])
    send(new_producer(source.address), "late", numbered("late", 3))
    assert "late" in mirror.call("status", status=1).stderr
    assert "late" in mirror.call("promote", "--quiet-seconds", "0", status=1).stderr

    mirror.start()
    load.write(6)
    with Admin(source.address) as admin:
        wait_until(lambda: admin.transactions.describe("load").state.startswith("Complete"), "the last markers")
    mirror.wait_until(lambda: offsets(target.address, *TOPICS) == offsets(source.address, *TOPICS), "the copy")
    assert {row["state"] for row in mirror.json("status")} == {"copying"}
    assert mirror.json("promote")["topics"] == list(TOPICS)
    assert mirror.exit_status() == 0
    assert contents(target.address, *TOPICS) == contents(source.address, *TOPICS)
    with Admin(target.address) as admin:
        assert admin.groups.committed("billing")[ORDERS].offset == 2
    assert send(new_producer(target.address), "forecasts", [("sun", "sun")], timestamp=tomorrow_ms) == [1]
