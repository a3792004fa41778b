"""The Java clients on a test broker with three nodes. tests/testing covers librdkafka and aiokafka."""

import subprocess

import pytest

from ottla.testing import EmbeddedBroker
from tests.interop.clients.jvm import OUR_CLASS_PATH, java


@pytest.mark.parametrize(("protocol", "kafka_version"), [("consumer", None), ("classic", "2.8")])
def test_java_follows_leaders_and_coordinators(protocol, kafka_version):
    with EmbeddedBroker(brokers=3, kafka_version=kafka_version) as broker:
        command = java(OUR_CLASS_PATH, "Failover", broker.address, protocol)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

            def round_trip(value):
                print(value, file=client.stdin, flush=True)
                assert next(line for line in client.stdout if line.startswith("received")) == f"received {value}\n"

            try:
                round_trip("first")
                leader = broker.move_leader("t")
                broker.move_coordinator("g")
                broker.move_coordinator(transactional_id="tx")
                round_trip("moved")
                errors = {error for request in broker.requests() for error in request.errors}
                assert {"NOT_LEADER_OR_FOLLOWER", "NOT_COORDINATOR"} <= errors
                broker.move_coordinator("g", leader)
                broker.stop_node(leader)
                round_trip("stopped")
            finally:
                client.kill()
        assert [record.value for record in broker.records("t")] == [b"first", b"moved", b"stopped"]
