import pytest

from ottla.client import sync
from ottla.tables import read_topic


@pytest.fixture
def fill(ottla_broker):
    """Append values, or pairs of key and value, to partition 0 of the topic `t`."""
    ottla_broker.create_topic("t", partitions=2)

    def fill(*records, partition=0):
        with sync.Producer(ottla_broker.address) as producer:
            for record in records:
                key, value = record if isinstance(record, tuple) else (None, record)
                producer.send("t", value, key=key, partition=partition)

    return fill


@pytest.fixture
def read(ottla_broker, fill):
    return lambda **options: read_topic(ottla_broker.address, "t", **options)


@pytest.fixture
def column(read):
    return lambda name, **options: read(**options).to_arrow()[name].to_pylist()
