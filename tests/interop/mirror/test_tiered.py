"""A Kafka with tiered storage, which returns no records and no error if a remote read takes too long."""

import subprocess

import pytest

from ottla.client import sync
from tests.interop.brokers import KAFKA_HOME, ROOT, KafkaBroker, OttlaBroker
from tests.support.polling import wait_until

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

RECORDS = 6000
TIERED = {"remote.storage.enable": "true", "segment.bytes": "1048576", "local.retention.ms": "1000"}
SETTINGS = """
    remote.log.storage.system.enable=true
    remote.log.storage.manager.class.name=FolderTier
    remote.log.storage.manager.class.path={tier}/plugin.jar
    rsm.config.folder={tier}
    remote.log.metadata.manager.listener.name=PLAINTEXT
    rlmm.config.remote.log.metadata.topic.replication.factor=1
    rlmm.config.remote.log.metadata.topic.min.isr=1
    rlmm.config.remote.log.metadata.topic.num.partitions=1
    remote.log.manager.task.interval.ms=1000
    log.retention.check.interval.ms=1000
    log.initial.task.delay.ms=1000
"""


@pytest.fixture
def tier(tmp_path):
    folder, source = tmp_path / "tier", ROOT / "tests/interop/clients/tiered/FolderTier.java"
    subprocess.run(
        ["javac", "--release=25", "-cp", f"{KAFKA_HOME}/libs/*", "-d", folder / "classes", source], check=True
    )
    subprocess.run(["jar", "cf", folder / "plugin.jar", "-C", folder / "classes", "."], check=True)
    return folder


def test_remote_records_are_copied_and_a_slow_tier_proves_nothing(tier, tmp_path, start, new_mirror):
    kafka = start(KafkaBroker(tmp_path / "kafka", *SETTINGS.format(tier=tier).split()))
    target = start(OttlaBroker(tmp_path / "target"))
    with sync.Admin(kafka.address) as admin, sync.Producer(kafka.address) as producer:
        admin.create_topic("t", partitions=1, configs=TIERED)
        producer.send_many("t", [b"x" * 1000] * RECORDS)
    wait_until(
        lambda: min(int(path.stem) for path in kafka.data.glob("t-0/*.log")) >= RECORDS,
        "Kafka has moved all records to its remote tier",
        seconds=300,
    )
    mirror, slow = new_mirror(kafka, target), tier / "slow"
    mirror.call("run", "--topic", "t", "--until", "end")
    mirror.call("status", "--topic", "t")

    slow.touch()
    unverified = mirror.call("status", "--topic", "t", status=1).stderr
    assert "remote.fetch.max.wait.ms" in unverified and "delete" not in unverified

    target.stop()
    for path in target.data.glob(f"t-0/{sorted(target.data.glob('t-0/*.log'))[1].stem}.*"):
        path.unlink()
    target.start()
    assert "remote.fetch.max.wait.ms" in mirror.call("promote", "--topic", "t", status=1).stderr
    slow.unlink()
    assert "has lost the record" in mirror.call("promote", "--topic", "t", status=1).stderr
