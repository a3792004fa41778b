from contextlib import ExitStack

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

from tests.support.registry import FREE, serve_with_registry


@pytest.fixture(scope="package")
def server(tmp_path_factory):
    """A broker with its registry and its console."""
    flags = ("--http", FREE, "--registry-allow-host", "registry.example", "-ogroup.initial.rebalance.delay.ms=0")
    with serve_with_registry(tmp_path_factory.mktemp("data"), *flags) as started:
        yield started


@pytest.fixture
def api(server):
    return server.api


@pytest.fixture
def new_client(api):
    """Makes confluent-kafka clients. Each has an empty cache, so that a deserializer must ask the registry."""
    with ExitStack() as stack:
        yield lambda: stack.enter_context(SchemaRegistryClient({"url": api.url}))
