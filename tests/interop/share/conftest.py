import pytest

from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.support.share import FLAGS

QUICK = (*FLAGS, "group.share.min.heartbeat.interval.ms=200", "group.share.heartbeat.interval.ms=200")


def running(kind, folder):
    broker = kind(folder, *QUICK)
    try:
        broker.start()
        yield broker
    finally:
        broker.stop()


@pytest.fixture(scope="package")
def kafka(tmp_path_factory):
    yield from running(KafkaBroker, tmp_path_factory.mktemp("kafka"))


@pytest.fixture(scope="package")
def ottla(tmp_path_factory):
    yield from running(OttlaBroker, tmp_path_factory.mktemp("ottla"))
