"""The client for scripts, where it is more than the asyncio client's methods one by one."""

import pytest

from ottla.client import sync
from ottla.client.errors import ClusterUnreachable
from ottla.client.network.cluster import Cluster


@pytest.mark.parametrize("kind", [sync.Producer, sync.Consumer, sync.Admin])
def test_a_client_that_fails_to_start_is_closed(kind: type, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody else can: the caller never gets hold of it."""
    closed: list[Cluster] = []

    async def fail(_: Cluster) -> None:
        raise ClusterUnreachable({"127.0.0.1:9092": "nobody is there"})

    async def close(cluster: Cluster) -> None:
        closed.append(cluster)

    monkeypatch.setattr(Cluster, "start", fail)
    monkeypatch.setattr(Cluster, "close", close)

    with pytest.raises(ClusterUnreachable):
        kind("127.0.0.1:9092")

    assert len(closed) == 1


def test_a_partitioner_and_a_generator_may_use_blocking_clients(ottla_broker):
    def last(topic, key, value, count):
        assert len(admin.describe_topic(topic).partitions) == count
        return count - 1

    address, partition = ottla_broker.address, ("orders", 2)
    with sync.Admin(address) as admin, sync.Producer(address, partitioner=last) as producer:
        admin.create_topic("orders", partitions=3)
        producer.send("orders", "a")
        producer.send_many("orders", ["b", "c"])
        producer.flush()
        assert producer.written[partition].records == producer.delivered_count == 3
        with sync.Consumer(address, auto_offset_reset="earliest") as consumer:
            consumer.assign(producer.partitions_of(topic)[-1] for topic in ["orders"])
            assert next(consumer.batches()).next_offset == 1
            assert (consumer.assignment, consumer.lag(partition)) == ([partition], 2)
            assert consumer.offsets_for_times({partition: 0})[partition].offset == 0
