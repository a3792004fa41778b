"""Sending as in Java. `tests/interop/test_kafka_cluster.py` runs the same tests on Apache Kafka."""

import pytest

from ottla.testing.cluster import broker_in_thread
from tests.client.producer.send_conformance import SendConformance


@pytest.fixture(scope="module")
def address():
    with broker_in_thread({"offsets.topic.num.partitions": "1"}) as running:
        yield running.address


class TestSend(SendConformance):
    pass
