"""A refused login fails the calls that need a connection, but every client works again once logins succeed."""

from contextlib import contextmanager, suppress

import pytest

from ottla.client import ClusterSettings, ConnectionSettings, GroupSettings, ProducerSettings, sync
from ottla.client.errors import CommitOutcomeUnknown
from ottla.errors import KafkaError, SaslAuthenticationFailed
from tests.support.polling import wait_until


class Logins:
    def __init__(self, broker):
        self._broker, self.is_refusing, self.refusals = broker, False, 0
        connection = ConnectionSettings(authenticate=self._log_in)
        self.settings = ClusterSettings(connection, retry_backoff_ms=5, reconnect_backoff_ms=5, retry_backoff_max_ms=50)
        broker.create_topic("t")

    async def _log_in(self, connection):
        if self.is_refusing:
            self.refusals += 1
            raise SaslAuthenticationFailed("wrong password")

    @contextmanager
    def refused(self):
        self.is_refusing = True
        self._broker.restart()
        yield
        self.is_refusing = False


@pytest.fixture
def logins(ottla_broker):
    return Logins(ottla_broker)


def test_an_admin_client(ottla_broker, logins):
    with sync.Admin(ottla_broker.address, cluster=logins.settings) as admin:
        with logins.refused(), pytest.raises(SaslAuthenticationFailed):
            admin.list_topics()
        admin.create_topic("later")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["assigned", "classic", "consumer", "share"])
def test_a_consumer(ottla_broker, logins, kind):
    if kind == "share":
        consumer = sync.ShareConsumer(ottla_broker.address, group="g", cluster=logins.settings)
    else:
        group = (
            None
            if kind == "assigned"
            else GroupSettings(group_id="g", group_protocol=kind, heartbeat_interval_ms=50, enable_auto_commit=True)
        )
        consumer = sync.Consumer(ottla_broker.address, group=group, cluster=logins.settings)

    def receive(value):
        def is_received():
            ottla_broker.produce("t", value)
            record = consumer.next_record(50)
            return record is not None and record.value == value

        wait_until(is_received, ignoring=KafkaError)

    with suppress(KafkaError), consumer:
        consumer.assign_topics("t") if kind == "assigned" else consumer.subscribe("t")
        receive(b"before")
        with logins.refused(), pytest.raises(SaslAuthenticationFailed):
            wait_until(lambda: consumer.next_record(50) and False)
        receive(b"after")
        is_recovered = True
    assert is_recovered


@pytest.mark.parametrize("end", ["commit_transaction", "abort_transaction"])
def test_a_transaction_can_be_ended_again(ottla_broker, logins, end):
    settings = ProducerSettings(transactional_id="id")
    with sync.Producer(ottla_broker.address, settings=settings, cluster=logins.settings) as producer:
        producer.begin_transaction()
        producer.send("t", end)
        with logins.refused(), pytest.raises(CommitOutcomeUnknown if "commit" in end else SaslAuthenticationFailed):
            getattr(producer, end)()
        getattr(producer, end)()
        with producer.transaction():
            producer.send("t", "next")
    assert [one.value for one in ottla_broker.records("t")] == [b"commit_transaction"] * ("commit" in end) + [b"next"]
