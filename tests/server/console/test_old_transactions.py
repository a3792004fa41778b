"""The overview names each transaction that is over a minute old, whether or not a group is known to wait for it."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.client import Admin, Consumer, Producer, ProducerSettings, TopicPartition
from ottla.testing import EmbeddedBroker
from ottla.toolkit.manage.lag_causes import STUCK_MS, find_old_transactions
from tests.common.security.support import asynchronous
from tests.server.console.support import rows, text_of, visiting
from tests.support.acls import Needs, replace_acls
from tests.support.secured import ANN, secured

CALM = "reports no problems"


@asynccontextmanager
async def loading(admin, address, name, *topics):
    """Keep a transaction open that has written to these topics."""
    for topic in set(topics) - {one.name for one in await admin.list_topics()}:
        await admin.create_topic(topic)
    settings = ProducerSettings(transactional_id=name, transaction_timeout_ms=600_000)
    async with Producer(address, cluster=admin.cluster.settings, settings=settings) as producer, producer.transaction():
        for topic in topics:
            await producer.send_and_wait(topic, b"open")
        yield producer


@asynchronous
async def test_each_old_transaction_is_named_with_its_timeout_and_topics_until_it_ends():
    async with secured() as services:
        root = await services.visitor(await services.console(), "root")
        async with (
            loading(services.admin, services.running.address, "<b>till", "orders", "payments"),
            loading(services.admin, services.running.address, "load", "stock"),
        ):
            services.running.advance(59)
            page = await root.get("/")
            assert (CALM in page.text, "till" in page.text) == (True, False)
            services.running.advance(61)
            async with loading(services.admin, services.running.address, "young", "stock"):
                page = await root.get("/")
            assert sorted(rows(page)[:2]) == [
                ["<b>till", "orders, payments", "2 min", "10 min"],
                ["load", "stock", "2 min", "10 min"],
            ]
            assert not any(text in page.text for text in (CALM, "young", "held back", "<b>till"))
        services.running.advance(1)
        assert CALM in (await root.get("/")).text


@asynchronous
async def test_a_transaction_that_holds_only_a_groups_offsets_is_named():
    async with secured() as services:
        await services.admin.create_topic("t")
        root = await services.visitor(await services.console(), "root")
        async with loading(services.admin, services.running.address, "till") as producer:
            await producer.send_offsets_to_transaction({TopicPartition("t", 0): 0}, "ledger")
            services.running.advance(120)
            page = await root.get("/")
        assert rows(page)[0] == ["till", "a group's offsets", "2 min", "10 min"]
        assert CALM not in page.text


@asynchronous
async def test_a_user_learns_only_what_it_may_describe():
    async with secured() as services:
        ann = await services.visitor(await services.console(), "ann")
        needs = "DESCRIBE transactional_id:till, DESCRIBE topic:orders, DESCRIBE_CONFIGS cluster"
        replace_acls(services.broker, Needs(needs, ANN, {}).sufficient()[0])
        async with (
            loading(services.admin, services.running.address, "till", "orders", "secret-topic"),
            loading(services.admin, services.running.address, "secret-id", "orders"),
        ):
            services.running.advance(120)
            page = await ann.get("/")
        assert rows(page)[0] == ["till", "orders", "2 min", "10 min"]
        assert ("secret" in page.text, CALM in page.text) == (False, False)


@asynchronous
async def test_a_group_only_may_be_held_back_because_its_isolation_level_is_unknown():
    async with secured() as services:
        admin, address = services.admin, services.running.address
        root = await services.visitor(await services.console(), "root")
        async with (
            loading(admin, address, "till", "t"),
            Consumer(address, cluster=admin.cluster.settings, group="ledger", enable_auto_commit=False) as reader,
        ):
            services.running.advance(120)
            await reader.subscribe("t")
            async with asyncio.timeout(60):
                while not reader.assignment:
                    await reader.next_batch(50)
                    services.running.advance(0.1)
            text = text_of((await root.get("/")).text)
        assert "The group ledger may be held back." in text
        assert "May be held back" in text


@pytest.mark.slow
@asynchronous
async def test_a_broker_that_cannot_filter_by_age_gives_the_same_result():
    with EmbeddedBroker(max_versions={"ListTransactions": 0}) as broker:
        async with Admin(broker.address) as admin, loading(admin, broker.address, "till", "t"):
            till = await admin.transactions.describe("till")
            assert await find_old_transactions(admin, till.start_time_ms + STUCK_MS) == []
            assert await find_old_transactions(admin, till.start_time_ms + STUCK_MS + 1) == [till]


@asynchronous
async def test_the_overview_is_not_green_if_the_transactions_cannot_be_listed(ottla_broker):
    ottla_broker.faults.error("ListTransactions", "UNKNOWN_SERVER_ERROR")
    async with visiting(ottla_broker.address) as client:
        page = await client.get("/")
    assert (page.status_code, CALM in page.text) == (200, False)
    assert "The open transactions could not be checked" in page.text
