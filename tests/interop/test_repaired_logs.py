"""Kafka serves a directory that `ottla storage repair` has rewritten."""

import subprocess

from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.interop.clients import Row
from tests.interop.clients.confluent import ConfluentClient
from tests.support.process import OTTLA


def test_kafka_reads_past_the_gap_and_keeps_the_saved_bytes(tmp_path):
    rows = [Row("key", f"value-{number}") for number in range(3)]
    broker, kafka = OttlaBroker(tmp_path / "ottla"), KafkaBroker(tmp_path / "kafka")
    broker.start()
    try:
        for row in rows:
            ConfluentClient(broker.address).produce("t", [row])
    finally:
        broker.stop()
    segment = broker.data / "t-0" / f"{0:020}.log"
    segment.write_bytes(segment.read_bytes().replace(b"value-1", b"corrupt"))
    assert subprocess.run([*OTTLA, "storage", "repair", broker.data], check=False).returncode == 1
    (broker.data / ".kafka_cleanshutdown").unlink()  # so that Kafka validates the log

    kafka.data = broker.data
    kafka.start()
    try:
        assert ConfluentClient(kafka.address).consume("t", 2) == [rows[0], rows[2]]
    finally:
        kafka.stop()
    assert len(list(segment.parent.glob("*.removed"))) == 1
