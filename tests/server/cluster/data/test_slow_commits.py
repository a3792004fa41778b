"""While commits are slow, a record must not wait for so many that its producer repeats it."""

import asyncio

import pytest

from tests.server.cluster.data.harness import BUDGET, LARGE, OTHER, TP, durable, on_loop
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store")


async def until_uploaded(node, count):
    committer = node.log.leadership.committer
    await until(lambda: node.store.requests["put"] == count and not committer._uploads)


@pytest.mark.parametrize(("settings", "uploads"), [({}, 0), ({BUDGET: "0"}, 1)], ids=["default", "no budget"])
@on_loop
async def test_a_large_record_takes_one_commit_instead_of_an_upload_and_a_commit(cluster, settings, uploads):
    node = await cluster.start(TP, settings=settings)
    node.log.leadership.writer._last_commit_seconds = 8
    await node.write(LARGE)
    assert node.store.requests["put"] == uploads
    assert await (await cluster.fail_over(node)).values() == [LARGE]


@on_loop
async def test_one_commit_takes_all_records_that_became_ready_during_the_previous_one(cluster):
    node, commits = await cluster.start(TP, OTHER), []
    node.services.database.on_commit = commits.append
    writer = node.log.leadership.writer
    async with writer._lock:  # a slow commit
        tickets = [node.append(b"first")]
        for count, partition in enumerate([TP, OTHER, TP], 1):
            await asyncio.sleep(0)
            tickets.append(node.append(LARGE, partition))
            await until_uploaded(node, count)
        tickets += [node.append(b"behind", partition) for partition in (TP, OTHER)]
    for ticket in tickets:
        await durable(ticket)
    assert len(commits) == 2
    await node.write(b"next")
    successor = await cluster.fail_over(node, TP, OTHER)
    assert await successor.values() == [b"first", LARGE, LARGE, b"behind", b"next"]
    assert await successor.values(OTHER) == [LARGE, b"behind"]


@on_loop
async def test_records_wait_for_at_most_one_other_change(cluster):
    node = await cluster.start(TP)
    writer = node.log.leadership.writer
    async with writer._lock:
        changes = asyncio.gather(*(writer.change(lambda _: asyncio.sleep(0)) for _ in range(5)))
        ticket = node.append(b"record")
        await asyncio.sleep(0)
    await asyncio.gather(changes, durable(ticket))
    assert await cluster.sql("select seq from wal") <= 2
