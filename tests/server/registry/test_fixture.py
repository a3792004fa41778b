"""`registry_url` of the test broker, and `ottla run --registry`."""

import asyncio
import subprocess
import sys

import pytest
import time_machine

from ottla.client import sync
from ottla.client.registry import RegistryClient, RegistryDeserializer, RegistrySerializer, Schema
from ottla.testing import EmbeddedBroker
from tests.support.process import OTTLA
from tests.support.registry import Api, avro


def test_the_registry_follows_the_brokers_state(api, broker):
    assert api.get("/subjects") == broker.topics() == []
    api.register("kept", avro("Kept"))
    snapshot = broker.snapshot()
    assert api.register("dropped", avro("Dropped")) == 2
    broker.restart(crash=True)
    assert api.get("/subjects") == ["dropped", "kept"]
    broker.restore(snapshot)
    assert api.error("GET", "/schemas/ids/2") == 40403
    assert api.register("other", avro("Other")) == 2
    broker.reset()
    assert api.error("GET", "/schemas/ids/1") == 40403
    assert broker.registry_url == api.url

    with EmbeddedBroker() as second:
        second.restore(snapshot)
        other = Api(second.registry_url)
        assert other.get("/subjects") == ["kept"]
    with pytest.raises(ConnectionError):
        other.get("/subjects")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"auto_register": False}, {"version": "latest"}], ids=str)
@pytest.mark.parametrize("is_blocking", [True, False], ids=["blocking", "asyncio"])
def test_serializers_that_were_made_before_a_reset_keep_working(broker, is_blocking, options):
    """The id that they have cached goes to another schema."""

    def send_and_read(value):
        if is_blocking:
            producer.send("orders", value)
        else:
            producer.call(lambda target: target.send_and_wait("orders", value))
        (data,) = [record.value for record in broker.records("orders")]
        return read(data), read(data, RegistryDeserializer(RegistryClient(broker.registry_url)))

    def read(data, reader=None):
        reader = reader or deserializer
        if reader.prepared(data) is None:
            asyncio.run(reader.prepare(data))
        return reader.prepared(data)(data)

    with sync.RegistryClient(broker.registry_url) as registry:
        registry.register("orders-value", Schema('"int"'))
        serializer = RegistrySerializer(registry, Schema('"int"'), **options)
        deserializer = RegistryDeserializer(registry)
        with sync.Producer(broker.address, value_serializer=serializer) as producer:
            assert send_and_read(1) == (1, 1)
            broker.reset()
            assert registry.subjects() == []
            assert registry.register("notes-value", Schema('"string"')) == 1
            assert send_and_read(2) == (2, 2)
        assert read(b"\0\0\0\0\1\2a") == "a"


def test_faults_time_and_old_versions_do_not_affect_the_registry():
    settings = {"log.message.timestamp.before.max.ms": 60_000}
    with EmbeddedBroker(settings, brokers=2, kafka_version="2.1") as broker, time_machine.travel(0):
        fault = broker.faults.disconnect("*")
        broker.advance(86_400)
        broker.stop_node(1)
        assert Api(broker.registry_url).register("s", avro("R")) == 1
        assert (fault.hits, broker.requests()) == (0, [])


@pytest.mark.slow
def test_run_exports_a_url_with_its_credentials():
    script = "import httpx, os; print(httpx.get(os.environ['SCHEMA_REGISTRY_URL'] + '/subjects', trust_env=False).text)"
    command = [*OTTLA, "run", "--registry", "--secure", "--", sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "[]\n", "")
