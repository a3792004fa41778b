import os
import socket
import subprocess
import sys
from contextlib import ExitStack

import confluent_kafka
import pytest

from ottla.common.protocol.apis import API
from tests.support.wire import frame, read_response

QUICK = {"retry.backoff.ms": 5, "reconnect.backoff.ms": 5, "reconnect.backoff.max.ms": 20, "log_level": 0}


class Wire:
    """A blocking connection that never retries."""

    def __init__(self, address):
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=30)

    def send(self, request, version, client_id="test"):
        self._expected = API[type(request).SCHEMA.key].response, version
        self.socket.sendall(frame(request, version, client_id=client_id))

    def receive(self):
        """Return the response, or None if the broker disconnected."""
        with self.socket.makefile("rb") as stream:
            size = stream.read(4)
            return read_response(stream.read(int.from_bytes(size)), *self._expected, 1) if size else None

    def request(self, *arguments):
        self.send(*arguments)
        return self.receive()


@pytest.fixture
def run_pytest(tmp_path):
    """Run pytest outside the project, with Ottla's plugin and those that the arguments name."""

    def run(source, *arguments, ini="[pytest]", launcher=("-m",)):
        (tmp_path / "test_it.py").write_text(source)
        (tmp_path / "pytest.ini").write_text(ini)
        options = ["-q", "--strict-markers", "-pno:cacheprovider", "-pottla.testing.plugin", *arguments]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        command = [sys.executable, *launcher, "pytest", *options]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    return run


@pytest.fixture
def cleanup(ottla_broker):
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def connect(ottla_broker, cleanup):
    def create(node_id=1):
        wire = Wire(ottla_broker.nodes[node_id])
        cleanup.enter_context(wire.socket)
        return wire

    return create


@pytest.fixture
def new_producer(ottla_broker):
    return lambda settings=(): confluent_kafka.Producer(ottla_broker.client_config() | QUICK | dict(settings))


@pytest.fixture
def new_consumer(ottla_broker, cleanup):
    def create(settings=()):
        defaults = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        defaults |= {"fetch.error.backoff.ms": 5, "fetch.wait.max.ms": 50}
        consumer = confluent_kafka.Consumer(ottla_broker.client_config() | QUICK | defaults | dict(settings))
        cleanup.callback(consumer.close)
        consumer.subscribe(["t"])
        return consumer

    return create
