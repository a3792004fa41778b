"""Each request that destroys records or positions is logged with its sender, unless it has changed nothing."""

import pytest

from tests.support.group_wire import commit, find_coordinator
from tests.support.share import Queue, call, on_manual_clock

LOGGER = "ottla.broker.security.audit"


@pytest.fixture
def audit(caplog):
    """A function that returns the new lines, each as its action and the named fields."""
    caplog.set_level("INFO", LOGGER)

    def take(*fields):
        records = [one for one in caplog.records if one.name == LOGGER and one.message != "topic created"]
        caplog.clear()
        assert all((one.principal, one.peer) == ("User:ANONYMOUS", "127.0.0.1") for one in records)
        return [(one.message, *(getattr(one, name, None) for name in fields)) for one in records]

    return take


@on_manual_clock()
async def test_deleting_offsets_and_groups_is_logged(broker, audit):
    await broker.create("t", partitions=2)
    await find_coordinator(broker)
    for partition in (0, 1):
        await commit(broker.peer, "billing", "t", partition, 5)
    assert audit() == []
    topics = [{"name": name, "partitions": [{"partition_index": 1}, {"partition_index": 9}]} for name in ("t", "none")]
    await call(broker.peer, "OFFSET_DELETE", group_id="billing", topics=topics)
    assert audit("group", "topic", "partitions") == [("offsets deleted", "billing", "t", [1])]
    await call(broker.peer, "DELETE_GROUPS", groups_names=["billing", "unknown"])
    assert audit("group") == [("group deleted", "billing")]


@on_manual_clock()
async def test_changing_share_offsets_is_logged(broker, audit):
    queue = await Queue.create(broker)
    audit()
    await queue.reset({0: 3, 9: 3})
    assert audit("group", "topic", "start_offsets") == [("share offsets reset", "q", "q", {0: 3})]
    await queue.call("DELETE_SHARE_GROUP_OFFSETS", topics=[{"topic_name": "q"}, {"topic_name": "none"}])
    assert audit("group", "topic") == [("share offsets deleted", "q", "q")]


@on_manual_clock()
async def test_changing_share_state_directly_is_logged(broker, audit):
    queue = await Queue.create(broker)
    audit()
    for operation in ("INITIALIZE", "READ", "WRITE", "DELETE"):
        await queue.state(f"{operation}_SHARE_GROUP_STATE", state_epoch=100, start_offset=7)
    assert audit("group") == [(f"share state {action}", "q") for action in ("initialized", "written", "deleted")]


@on_manual_clock()
async def test_aborting_a_transaction_with_a_marker_is_logged(broker, audit):
    await broker.create("t")
    topics = [{"name": "t", "partition_indexes": [0, 9]}]
    await call(broker.peer, "WRITE_TXN_MARKERS", markers=[{"producer_id": 7, "topics": topics}])
    assert audit("producer_id", "partitions") == [("transaction aborted", 7, "t-0")]
