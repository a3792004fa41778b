"""The compare-and-set, with registries that are clients of a real broker and races that are forced."""

import asyncio
from contextlib import AsyncExitStack, aclosing

import pytest

from ottla.client.admin.admin import Admin
from ottla.errors import KafkaError
from ottla.server.registry.errors import ApiError
from ottla.server.registry.model import Content, Version
from ottla.server.registry.storage import kafka_topic, records
from ottla.server.registry.storage.kafka_topic import KafkaTopic
from ottla.server.registry.storage.store import RegistryStore
from ottla.testing import EmbeddedBroker
from tests.server.registry.topics import compact
from tests.support.empty_fetches import withhold_records


class HookedTopic(KafkaTopic):
    """Runs `before_append` once, between a decision and its write."""

    before_append = None

    async def append(self, attempt):
        hook, self.before_append = self.before_append, None
        if hook is not None:
            await hook()
        await super().append(attempt)


def run(broker, test):
    """Call `test` with the topic of a first store, that store and a second one."""

    async def main():
        async with AsyncExitStack() as stack:
            admins = [await stack.enter_async_context(Admin(broker.address)) for _ in range(2)]
            topics = [HookedTopic(admin) for admin in admins]
            await test(
                topics[0], *[await stack.enter_async_context(aclosing(RegistryStore(topic))) for topic in topics]
            )

    asyncio.run(main())


def add(store, subject, extra_records=0):
    def decide(state):
        schema_id = state.highest_ids.get(".", 0) + 1
        version = Version(subject, 1, schema_id, subject, Content("AVRO", subject))
        return schema_id, [records.put_version(version), *[records.put_context(".x")] * extra_records]

    return store.commit(decide)


async def ids(store):
    state = await store.catch_up()
    return {subject: state.latest(subject).id for subject in state.subjects}


def test_an_empty_response_below_the_end_is_retried(broker, monkeypatch):
    async def test(topic, first, second):
        await add(first, "a")
        withhold_records(monkeypatch, kafka_topic, 2)
        assert await ids(second) == {"a": 1}

    run(broker, test)


@pytest.mark.parametrize("extra_records", [0, 1], ids=["rival of the same length", "longer rival"])
def test_the_loser_of_a_race_decides_again(broker, extra_records):
    async def test(topic, ours, rival):
        topic.before_append = lambda: add(rival, "theirs", extra_records)
        assert await add(ours, "ours") == 2
        assert await ids(rival) == {"theirs": 1, "ours": 2}

    run(broker, test)
    assert len(broker.records("_schemas")) == 2 + extra_records


def test_a_race_is_lost_across_a_crash_of_the_broker(broker):
    async def test(topic, ours, rival):
        async def overtake():
            for number in range(7):  # more than the batches that a broker remembers of one producer
                await add(rival, str(number))
            broker.restart(crash=True)

        topic.before_append = overtake
        assert await add(ours, "ours") == 8

    run(broker, test)


def test_a_lost_response_stores_the_change_once(broker):
    async def test(topic, ours, rival):
        fault = broker.faults.drop_response("Produce", times=1)
        assert await add(ours, "ours") == 1
        assert fault.hits == 1

    run(broker, test)
    assert len(broker.records("_schemas")) == 1


def test_a_writer_without_compare_and_set_is_reported(broker):
    async def test(topic, ours, rival):
        topic.before_append = lambda: asyncio.to_thread(broker.produce, "_schemas", None, key='{"keytype":"NOOP"}')
        with pytest.raises(ApiError, match="Another kind of registry"):
            await add(ours, "ours")

    run(broker, test)


def test_a_topic_that_grew_takes_no_change(broker):
    async def test(topic, ours, rival):
        await add(ours, "first")
        async with Admin(broker.address) as admin:
            await admin.grow_topic("_schemas", 2)
        with pytest.raises(ApiError, match="2 partitions"):
            await add(ours, "second")

    run(broker, test)


def test_a_store_that_missed_a_tombstone_loads_again(broker):
    async def test(topic, ours, rival):
        await add(ours, "purged")
        await rival.commit(lambda state: (None, state.tombstones(records.version_key("purged", 1))))
        await rival.record_retired_ids()
        compact(broker)
        assert not [record for record in broker.records("_schemas") if b"purged" in record.key]
        assert await ids(ours) == {}
        assert await add(ours, "next") == 2

    run(broker, test)


def test_a_store_follows_an_outage_a_restore_and_a_new_topic(broker):
    async def test(topic, ours, rival):
        await add(ours, "first")
        snapshot = broker.snapshot()
        await add(ours, "second")
        broker.stop()
        with pytest.raises(KafkaError, match="connection refused"):
            await add(ours, "never")
        broker.restore(snapshot)
        assert await ids(ours) == {"first": 1}
        broker.reset()
        await add(rival, "a")
        await add(rival, "b")
        assert await ids(ours) == {"a": 1, "b": 2}

    run(broker, test)


def test_a_store_follows_the_leader_of_an_old_kafka():
    async def test(topic, ours, rival):
        await add(ours, "first")
        broker.move_leader("_schemas")
        assert await add(ours, "second") == 2

    with EmbeddedBroker(brokers=3, kafka_version="2.1") as broker:
        run(broker, test)
