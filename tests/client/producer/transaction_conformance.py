"""Transactional `Producer` tests that hold on Ottla and on Kafka."""

import asyncio
import uuid
from contextlib import suppress

import pytest

from ottla.client import ClusterSettings, GroupSettings, Producer, ProducerSettings, TopicPartition, sync
from ottla.client.errors import CommitOutcomeUnknown, ConnectionLost, TransactionAborted
from ottla.client.producer import transactions
from ottla.common.protocol.apis import ApiKey
from ottla.errors import (
    IllegalGeneration,
    InvalidProducerEpoch,
    InvalidTxnState,
    MessageTooLarge,
    ProducerFenced,
    UnknownMemberId,
    UnstableOffsetCommit,
)
from tests.client.reading import committed_values


def lose_responses(monkeypatch, should_lose):
    """Report the chosen responses as lost. The connection may be compiled, so this wraps its receivers in the trace."""

    def trace_request(address, api_key, version, correlation_id, buffers, receive):
        return lambda result: receive(ConnectionLost(address, "response dropped") if should_lose(api_key) else result)

    monkeypatch.setattr("ottla.client.network.connection.trace_request", trace_request)


class TransactionConformance:
    @pytest.fixture(autouse=True, params=["KIP-98", "KIP-890"])
    def generation(self, request, monkeypatch):
        is_supported = transactions._supports_kip_890

        def choose(connection):
            assert is_supported(connection)
            return request.param == "KIP-890"

        monkeypatch.setattr(transactions, "_supports_kip_890", choose)

    @pytest.fixture
    def admin(self, address):
        with sync.Admin(address) as admin:
            yield admin

    @pytest.fixture
    def name(self, admin):
        """A topic, whose name also serves as transactional id and group id."""
        name = uuid.uuid4().hex
        admin.create_topic(name, partitions=1, configs={"max.message.bytes": "2000"})
        return name

    @pytest.fixture
    def producer(self, address, name):
        with sync.Producer(address, settings=ProducerSettings(transactional_id=name)) as producer:
            yield producer

    def test_only_committed_records_are_visible(self, address, name, producer):
        split = [f"{number:500}" for number in range(10)]
        with producer.transaction():
            producer.send_many(name, split)
        with suppress(ZeroDivisionError), producer.transaction():
            producer.send(name, "aborted")
            raise ZeroDivisionError
        with producer.transaction():
            pass
        with producer.transaction():
            producer.send(name, "last")
        producer.begin_transaction()
        producer.send(name, "open at close")
        producer.close()
        assert committed_values(address, name) == [*split, "last"]

    def test_a_failed_record_prevents_the_commit_even_if_its_error_is_caught(self, address, name, producer):
        for values in ([bytes(3000)], ["partial", bytes(3000)]):
            with pytest.raises(MessageTooLarge), producer.transaction(), suppress(MessageTooLarge):
                producer.send_many(name, values)
        with producer.transaction():
            producer.send(name, "next")
        assert committed_values(address, name) == ["next"]

    def test_abort_drops_buffered_in_flight_and_blocked_records(self, address, name):
        async def work():
            settings = ProducerSettings(transactional_id=name, batch_size=1, buffer_memory=400)
            async with Producer(address, settings=settings) as producer:
                await producer.partitions_of(name)
                await producer.begin_transaction()
                sends = [asyncio.create_task(producer.send_and_wait(name, "aborted")) for _ in range(30)]
                await sends[0]
                await producer.abort_transaction()
                async with producer.transaction():
                    results = await asyncio.gather(*sends, return_exceptions=True)
                    await producer.enqueue(name, "next")
                assert {TransactionAborted, RuntimeError} <= set(map(type, results))

        asyncio.run(work())
        assert committed_values(address, name) == ["next"]

    def test_lost_responses_cause_no_duplicates(self, address, admin, name, producer, monkeypatch):
        keys = set()
        lose_responses(monkeypatch, lambda key: key in keys and not keys.remove(key))
        for end in (producer.abort_transaction, producer.commit_transaction):
            keys |= {*transactions.KIP_98_VERSIONS, ApiKey.ADD_OFFSETS_TO_TXN}
            producer.begin_transaction()
            producer.send(name, end.__name__)
            producer.send_offsets_to_transaction({TopicPartition(name, 0): 5}, name)
            end()
        assert committed_values(address, name) == ["commit_transaction"]
        offsets = admin.call(lambda it: it.groups.committed(name, [TopicPartition(name, 0)], require_stable=True))
        assert [one.offset for one in offsets.values()] == [5]

    def test_an_unconfirmed_commit_can_only_be_repeated(self, address, name, producer, monkeypatch):
        producer.begin_transaction()
        producer.send(name, "once")
        with monkeypatch.context() as patch:
            lose_responses(patch, lambda key: key == ApiKey.END_TXN)
            patch.setattr("ottla.client.network.time_limits.TimeLimits.deadline", lambda _: 0)
            with pytest.raises(CommitOutcomeUnknown):
                producer.commit_transaction()
        for call in (producer.abort_transaction, producer.begin_transaction):
            with pytest.raises(RuntimeError, match="unknown"):
                call()
        producer.commit_transaction()
        assert committed_values(address, name) == ["once"]

    def test_offsets_follow_the_transaction(self, address, name, producer):
        with producer.transaction():
            producer.send_many(name, ["a", "b"])
        partition = TopicPartition(name, 0)
        group = GroupSettings(group_id=name, enable_auto_commit=False)
        with sync.Consumer(address, group=group, auto_offset_reset="earliest") as consumer:
            consumer.subscribe(name)
            for expected, end in enumerate([producer.abort_transaction, producer.commit_transaction] * 2):
                record = consumer.next_record(60_000)
                assert record.offset == expected // 2
                producer.begin_transaction()
                producer.send_offsets_to_transaction({partition: record.offset + 1}, consumer.group_metadata())
                with (
                    sync.Consumer(
                        address, group=name, enable_auto_commit=True, cluster=ClusterSettings(api_timeout_ms=0)
                    ) as other,
                    pytest.raises(UnstableOffsetCommit),
                ):
                    other.committed(partition)
                end()
                consumer.seek_to_committed()
            consumer.unsubscribe()
            with pytest.raises((UnknownMemberId, IllegalGeneration)), producer.transaction():
                producer.send_offsets_to_transaction({partition: 0}, consumer.group_metadata())
            assert consumer.committed(partition)[partition].offset == 2

    def test_an_administrator_finds_and_fences_a_producer(self, address, admin, name, producer):
        producer.begin_transaction()
        producer.send(name, "zombie")
        found = admin.call(lambda it: it.transactions.describe(name))
        assert (found.state, found.partitions) == ("Ongoing", [TopicPartition(name, 0)])
        listed = admin.call(lambda it: it.transactions.list_transactions(states=["Ongoing"], pattern=name))
        assert [one.producer_id for one in listed] == [found.producer_id]
        admin.call(lambda it: it.transactions.fence(name))
        for call in (producer.commit_transaction, producer.begin_transaction):
            with pytest.raises((ProducerFenced, InvalidProducerEpoch)):
                call()
        assert committed_values(address, name) == []

    def test_an_administrator_aborts_a_hanging_transaction(self, address, admin, name, producer):
        producer.begin_transaction()
        producer.send(name, "hanging")
        with pytest.raises(InvalidTxnState, match=r"open: \[0\]"):
            admin.call(lambda it: it.transactions.abort(TopicPartition(name, 0), 1))
        admin.call(lambda it: it.transactions.abort(TopicPartition(name, 0), 0))
        assert committed_values(address, name) == []
