"""Transactions in both protocol generations. `tests/interop/test_kafka_cluster.py` runs them on Apache Kafka too."""

import pytest

from ottla.client import (
    Producer,
    ProducerSettings,
    sync,
)
from ottla.errors import (
    InvalidTransactionTimeout,
)
from ottla.testing.cluster import broker_in_thread
from tests.client.producer.transaction_conformance import TransactionConformance


@pytest.fixture(scope="module")
def address():
    with broker_in_thread({"group.initial.rebalance.delay.ms": "0"}) as running:
        yield running.address


@pytest.mark.slow
class TestTransactions(TransactionConformance):
    pass


def test_misuse_is_rejected(address):
    with pytest.raises(ValueError, match="acks"):
        Producer(address, settings=ProducerSettings(transactional_id="x", acks=1))
    with pytest.raises(InvalidTransactionTimeout):
        sync.Producer(address, settings=ProducerSettings(transactional_id="x", transaction_timeout_ms=2**30))
    with sync.Producer(address) as plain, pytest.raises(ValueError, match="transactional_id"):
        plain.begin_transaction()
    with sync.Producer(address, settings=ProducerSettings(transactional_id="x")) as producer:
        with pytest.raises(RuntimeError, match="no transaction is open"):
            producer.send("t", "outside")
        with producer.transaction(), pytest.raises(RuntimeError, match="already open"):
            producer.begin_transaction()
