"""Which broker a consumer fetches from, and how it handles corrupt batches."""

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse, LeaderIdAndEpoch, NodeEndpoint
from ottla.common.protocol.messages.list_offsets import ListOffsetsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.errors import FencedLeaderEpoch, KafkaError, NotLeaderOrFollower, OffsetOutOfRange, UnknownLeaderEpoch
from tests.client.scripted import (
    T0,
    ScriptedBroker,
    ScriptedCluster,
    refuse,
)
from tests.client.scripted_consumer import a_consumer, filled, values

# ---- leaders that change


@pytest.mark.parametrize("error", [NotLeaderOrFollower, FencedLeaderEpoch, UnknownLeaderEpoch])
def test_a_leader_error_refreshes_the_metadata_and_fetches_from_the_new_leader(error: type[KafkaError]) -> None:
    cluster = filled()

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            assert await values(consumer, 2) == [b"a", b"b"]
            cluster.scripts[ApiKey.FETCH].append(refuse(error))
            cluster.logs[0].move(leader=2)
            cluster.fill(0, b"c")
            assert await values(consumer, 1) == [b"c"]

    cluster.run(work)

    assert cluster.sent(FetchRequest)[-1][0] == 2


def test_a_leader_hint_in_the_response_needs_no_metadata_request() -> None:
    """KIP-951."""
    cluster = filled()

    def move(broker: ScriptedBroker, request: FetchRequest) -> Message:
        cluster.logs[0].move(leader=2)
        cluster.fill(0, b"c")
        cluster.brokers[2].address = "elsewhere:1"
        response = refuse(NotLeaderOrFollower)(broker, request)
        assert isinstance(response, FetchResponse)
        response.responses[0].partitions[0].current_leader = LeaderIdAndEpoch(leader_id=2, leader_epoch=1)
        response.node_endpoints.append(NodeEndpoint(node_id=2, host="elsewhere", port=1))
        return response

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 1)
            sent_before = len(cluster.sent(MetadataRequest))
            cluster.reply(ApiKey.FETCH, move)
            assert await values(consumer, 2) == [b"b", b"c"]
            assert len(cluster.sent(MetadataRequest)) == sent_before

    cluster.run(work)


def test_fetching_continues_without_a_gap_after_the_leader_dies() -> None:
    cluster = filled()

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 2)
            cluster.logs[0].move(leader=2)
            cluster.fill(0, b"c")
            cluster.brokers[1].stop()
            assert await values(consumer, 1) == [b"c"]

    cluster.run(work)


def test_a_broker_is_followed_to_its_new_address() -> None:
    """What Kubernetes does to a pod: the same node id, another address."""
    cluster = filled(brokers=1)

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            await values(consumer, 2)
            cluster.brokers[1].stop()
            cluster.brokers[1].address = "moved:1"
            cluster.stopped.clear()
            cluster.fill(0, b"c")
            assert await values(consumer, 1) == [b"c"]

    cluster.run(work)

    assert "moved:1" in cluster.attempts


# ---- logs with corruption


def test_a_batch_with_a_lower_base_offset_does_not_rewind_the_position() -> None:
    """No checksum covers a base offset: what stands before it would come again, and for ever where it is the last."""
    cluster = ScriptedCluster()
    for value in (b"a", b"b", b"damaged", b"behind"):
        cluster.fill(0, value)
    log = cluster.logs[0]
    behind = log.batches.pop()
    log.batches[2] = bytes(8) + log.batches[2][8:]

    def once(broker: ScriptedBroker, request: FetchRequest) -> Message:
        response = broker.usual(request)
        log.batches.append(behind)
        return response

    cluster.reply(ApiKey.FETCH, once)

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            assert await values(consumer, 3) == [b"a", b"b", b"behind"]

    cluster.run(work)


def test_a_joined_batch_ends_before_a_corrupt_one_and_the_next_poll_raises() -> None:
    cluster = ScriptedCluster()
    for value in (b"a", b"b", b"damaged", b"behind"):
        cluster.fill(0, value)
    cluster.logs[0].batches[2] = cluster.logs[0].batches[2].replace(b"damaged", b"DAMAGED")

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            batch = await consumer.next_batch(join_batches=True)
            assert batch is not None and [record.value for record in batch.records] == [b"a", b"b"]
            with pytest.raises(KafkaError, match="the batch at offset 2"):
                await consumer.next_batch(join_batches=True)
            assert await consumer.position(T0) == 2

    cluster.run(work)


# ---- followers


def go_to_the_follower(broker: ScriptedBroker, request: FetchRequest) -> Message:
    response = broker.usual(request)
    assert isinstance(response, FetchResponse)
    response.responses[0].partitions[0].records = b""
    response.responses[0].partitions[0].preferred_read_replica = 2
    return response


def test_the_follower_that_a_leader_names_is_read_until_it_fails() -> None:
    """KIP-392: with a rack, a leader may respond with only the replica to read from."""
    cluster = filled()
    cluster.followed_by[2].add(0)

    async def work() -> None:
        async with a_consumer(client_rack="here") as consumer:
            await consumer.assign([T0])
            cluster.reply(ApiKey.FETCH, go_to_the_follower)
            assert await values(consumer, 2) == [b"a", b"b"]
            assert [node_id for node_id, _ in cluster.sent(FetchRequest)][:2] == [1, 2]
            cluster.followed_by[2].clear()
            cluster.fill(0, b"c")
            assert await values(consumer, 1) == [b"c"]
            assert cluster.sent(FetchRequest)[-1][0] == 1

    cluster.run(work)


def test_a_follower_that_lags_does_not_reset_the_position() -> None:
    cluster = filled()
    cluster.followed_by[2].add(0)

    async def work() -> None:
        async with a_consumer() as consumer:
            await consumer.assign([T0])
            consumer.seek(T0, 1)
            cluster.reply(ApiKey.FETCH, go_to_the_follower, refuse(OffsetOutOfRange))
            assert await values(consumer, 1) == [b"b"]

    cluster.run(work)

    assert len(cluster.sent(ListOffsetsRequest)) == 0, "nobody asked where to begin"
