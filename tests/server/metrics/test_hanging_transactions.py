"""Hanging transactions in the metrics and on the command line."""

import asyncio
import json

import pytest
from click.testing import CliRunner

from ottla.cli.commands.transactions import transactions
from ottla.client import Admin, Producer, ProducerSettings
from ottla.common.config.mirror_mark import MirrorMark
from tests.common.security.support import asynchronous
from tests.server.metrics.harness import monitored, scrape
from tests.support.batches import append_values, writable_batch


async def run(server, *words):
    return await asyncio.to_thread(CliRunner().invoke, transactions, [*words, "-b", server.address])


@pytest.mark.slow
@asynchronous
async def test_only_a_transaction_without_a_coordinator_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr("ottla.cli.commands.transactions.HANGING_CHECK_SECONDS", 60)
    async with (
        monitored(tmp_path) as server,
        Admin(server.address) as admin,
        Producer(server.address, settings=ProducerSettings(transactional_id="live")) as producer,
        producer.transaction(),
    ):
        await admin.create_topic("orders")
        append_values(server.broker, "orders", b"orphan", producer=(777, 2, 0), is_transactional=True)
        await producer.send("orders", b"tracked")
        assert (await scrape(server))("ottla_hanging_transactions") == [1]
        assert json.loads((await run(server, "find-hanging", "--json")).stdout) == [
            {"topic": "orders", "partition": 0, "start_offset": 0, "producer_id": 777, "producer_epoch": 2}
        ]
        assert "producer 777 blocks orders-0 at offset 0" in (await run(server, "list")).stderr
        assert (await run(server, "find-hanging", "--topic", "typo")).exit_code == 1

        assert (await run(server, "abort", "--topic", "orders", "-p", "0", "--start-offset", "0")).exit_code == 0
        assert (await scrape(server))("ottla_hanging_transactions") == [0]
        assert json.loads((await run(server, "find-hanging", "--json")).stdout) == []

        await admin.create_topic("broken")
        next(tmp_path.rglob("broken-0")).joinpath(f"{0:020}.log").write_bytes(bytes(100))
        assert "broken-0 cannot be examined" in (await run(server, "find-hanging")).stderr


@asynchronous
async def test_a_tracked_transaction_hangs_once_it_has_outlived_every_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr("ottla.server.metrics.transactions.LATE_SECONDS", -900)  # cancels transaction.max.timeout.ms
    async with (
        monitored(tmp_path) as server,
        Producer(server.address, settings=ProducerSettings(transactional_id="live")) as producer,
        producer.transaction(),
    ):
        await producer.send("orders", b"tracked")
        await scrape(server)
        assert (await scrape(server))("ottla_hanging_transactions") == [1]


@asynchronous
async def test_an_open_transaction_in_a_mirror_does_not_hang(tmp_path):
    async with monitored(tmp_path) as server, Admin(server.address) as admin:
        await admin.create_topic("copy", configs={"ottla.mirror": MirrorMark("source", "topic").format()})
        copied = writable_batch(b"open in the source", producer=(777, 2, 0), is_transactional=True)
        server.broker.partition("copy", 0).append_copy(memoryview(copied), 1)
        assert json.loads((await run(server, "find-hanging", "--json")).stdout) == []
