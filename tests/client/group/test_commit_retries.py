"""A commit that waits or is retried belongs to the ownership in which it was made."""

import asyncio

import pytest

from ottla.client import Consumer, GroupSettings
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.errors import IllegalGeneration, RebalanceInProgress, StaleMemberEpoch
from tests.client.scripted import BOOTSTRAP, T0, TOPIC, settings
from tests.client.scripted_consumer import values
from tests.client.scripted_group import GroupCluster

BACKOFF_MS = 20_000
each_protocol = pytest.mark.parametrize(
    ("protocol", "error"), [("classic", IllegalGeneration), ("consumer", StaleMemberEpoch)]
)


def commit_with_one_refusal(cluster, protocol, error, meanwhile):
    """Commit offset 1. The first attempt is refused, and `meanwhile` is called before the second."""

    def refuse(broker, request):
        response = broker.usual(request)
        response.topics[0].partitions[0].error_code = error.code
        cluster.committed.clear()
        meanwhile()
        return response

    async def work():
        group = GroupSettings(group_id="g", group_protocol=protocol, enable_auto_commit=False)
        slow = settings(retry_backoff_ms=BACKOFF_MS, retry_backoff_max_ms=BACKOFF_MS)
        async with Consumer(BOOTSTRAP, group=group, auto_offset_reset="earliest", cluster=slow) as consumer:
            await consumer.subscribe(TOPIC)
            await values(consumer, 2)
            cluster.reply(ApiKey.OFFSET_COMMIT, refuse)
            committing = asyncio.create_task(consumer.commit({T0: 1}))
            assert await consumer.next_record(BACKOFF_MS // 2) is None
            assert (consumer.assignment, committing.done()) == ([T0], False)
            await committing

    cluster.fill(0, b"a", b"b")
    cluster.run(work)


@each_protocol
def test_a_commit_is_retried_while_the_member_keeps_its_partition(protocol, error):
    cluster = GroupCluster()
    commit_with_one_refusal(cluster, protocol, error, meanwhile=lambda: None)
    assert cluster.committed[0][0] == 1


@each_protocol
def test_a_commit_is_not_retried_after_its_partition_was_lost_and_regained(protocol, error):
    cluster = GroupCluster()

    def let_another_member_advance():
        cluster.group.forget()
        cluster.committed[0] = (2, 0)

    with pytest.raises(RebalanceInProgress, match="has been taken from this consumer"):
        commit_with_one_refusal(cluster, protocol, error, meanwhile=let_another_member_advance)
    assert (cluster.group.joins, len(cluster.sent(OffsetCommitRequest)), cluster.committed) == (2, 1, {0: (2, 0)})
