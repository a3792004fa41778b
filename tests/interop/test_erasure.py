"""The manual's procedure for erasing a person's data, on keys that confluent-kafka has placed."""

import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
from confluent_kafka import Producer

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource, ConfigSource
from tests.interop.brokers import OTTLA, KafkaCluster
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.process import launched, started

PERSONAL = b"ann@example.com"


@pytest.mark.timeout(300)
def test_the_procedure_erases_a_key_wherever_it_was_written(tmp_path):
    test = "tests/interop/test_erasure.py::test_the_procedure_erases_a_key_wherever_it_was_written"
    (erase,) = (block.text for block in left_to(ROOT / "docs/security/erasure.md", test))
    data = tmp_path / "ottla-data"

    def run(*blocks):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = os.environ | {"PATH": path, "OTTLA_BOOTSTRAP": broker.address, "OTTLA_STRICT": "1"}
        command = ["bash", "-ec", "\n".join(blocks)]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, timeout=300, check=False)
        assert done.returncode == 0 and b"ottla:" not in done.stderr, done.stderr
        return done.stdout.decode().splitlines()

    with started(data, "log.cleaner.backoff.ms=200", "log.segment.delete.delay.ms=0") as broker:
        with sync.Admin(broker.address) as admin:
            admin.create_topic("customers", partitions=6, configs={"cleanup.policy": "compact"})
        producer = Producer({"bootstrap.servers": broker.address})
        producer.produce("customers", PERSONAL, "customer-7")
        producer.produce("customers", PERSONAL, "customer-7", partition=0)  # as before the topic grew
        for number in range(300):  # enough flushes for a journal
            producer.produce("customers", b"bob@example.com", f"customer-7{number % 3}")
            assert producer.flush(30) == 0
        wait_until((data / "ottla-journal").exists, "the journal exists")
        producer.produce("customers", PERSONAL, "customer-7")
        assert producer.flush(30) == 0
        del producer

        run(erase)
        assert len(set(run("ottla consume customers --until end --quiet --keys --filter bob"))) == 3
        wait_until(lambda: not list(data.glob("*/*.deleted")), "the replaced segments are deleted")
        assert files_with_the_value(data, "**/*") <= {data / "ottla-journal"}
        broker.stop()
        assert not files_with_the_value(data, "**/*")


def files_with_the_value(directory, pattern):
    found = set()
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError, IsADirectoryError):  # the cleaner renames files
            found |= {path} if PERSONAL in path.read_bytes() else set()
    return found


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_on_kafka_a_killed_erasure_is_repeated_and_reaches_every_replica(tmp_path):
    own = {"cleanup.policy": "compact,delete", "min.compaction.lag.ms": "3600000", "min.cleanable.dirty.ratio": "0.9"}
    topic = ConfigResource.topic("customers")

    def overrides():
        entries = admin.describe_configs([topic])[topic].values()
        return {one.name: one.value for one in entries if one.source is ConfigSource.TOPIC}

    with KafkaCluster(tmp_path, "log.cleaner.backoff.ms={node_id}000") as kafka, sync.Admin(kafka.address) as admin:
        wait_until(lambda: len(admin.describe_cluster().brokers) == 3, "all brokers have joined")
        admin.create_topic("customers", partitions=3, replication_factor=3, configs=own)
        producer = Producer({"bootstrap.servers": kafka.address, "transactional.id": "loader"})
        producer.init_transactions(120)
        for partition, seconds_ahead, is_committed in [(0, 0, True), (1, 3000, True), (2, 0, False)]:
            producer.begin_transaction()
            timestamp_ms = int((time.time() + seconds_ahead) * 1000)
            producer.produce("customers", PERSONAL, "customer-7", partition=partition, timestamp=timestamp_ms)
            assert producer.flush(120) == 0
            (producer.commit_transaction if is_committed else producer.abort_transaction)(120)
        del producer
        assert len(files_with_the_value(tmp_path, "**/customers-*/*.log")) == 9

        command = [OTTLA, "topics", "erase", "customers", "--key", "customer-7", "-b", kafka.address]
        with launched(command) as killed:
            killed.wait_for_output("wrote 3 tombstones")
            killed.process.kill()
        wait_until(lambda: overrides() != own, "the temporary settings are visible")
        subprocess.run(command, check=True, timeout=600)
        assert not files_with_the_value(tmp_path, "**/customers-*/*.log")
        wait_until(lambda: overrides() == own, "the topic's own settings are visible")
