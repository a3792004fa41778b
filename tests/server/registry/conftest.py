import pytest

from ottla.testing import EmbeddedBroker
from tests.support.registry import Api


@pytest.fixture(scope="package")
def shared_broker():
    with EmbeddedBroker({"log.cleaner.min.cleanable.ratio": 0}) as started:
        yield started


@pytest.fixture
def broker(shared_broker):
    shared_broker.reset()
    return shared_broker


@pytest.fixture
def api(broker):
    """An empty registry."""
    return Api(broker.registry_url)
