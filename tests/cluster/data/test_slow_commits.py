"""While commits are slow, a record must not wait for so many that its producer repeats it."""

import pytest

from tests.cluster.data.harness import BUDGET, LARGE, OTHER, TP, durable, on_loop
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store")


@pytest.mark.parametrize(("settings", "uploads"), [({}, 0), ({BUDGET: "0"}, 1)], ids=["default", "no budget"])
@on_loop
async def test_a_large_record_takes_one_commit_instead_of_an_upload_and_a_commit(cluster, settings, uploads):
    node = await cluster.start(TP, settings=settings)
    node.log.leadership.writer._last_commit_seconds = 8
    await node.write(LARGE)
    assert node.store.requests["put"] == uploads
    assert await (await cluster.fail_over(node)).values() == [LARGE]


@on_loop
async def test_producers_wait_while_several_flushes_queue_for_slow_commits(cluster):
    node = await cluster.start(TP, OTHER, settings={BUDGET: "0"})
    writer, committer = node.log.leadership.writer, node.log.leadership.committer
    async with writer._lock:
        first = node.append(b"first")
        await until(lambda: committer._ready_flushes == 1)
        writer._last_commit_seconds = 20
        assert node.log.backpressure() is None, "the next commit would carry a single request"
        second = node.append(b"second", OTHER)
        await until(lambda: committer._ready_flushes == 2)
        writer._last_commit_seconds = 1
        assert node.log.backpressure() is None
        writer._last_commit_seconds = 5
        held = node.log.backpressure()
        assert held is not None
    for ticket in (first, second, held):
        await durable(ticket)
