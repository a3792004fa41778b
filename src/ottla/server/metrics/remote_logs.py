"""Reads offsets and batches from other brokers of a cluster, where a group's coordinator is rarely the leader."""

import asyncio
from typing import Any, Final

from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla.common.protocol.schema import Message
from ottla.errors import LeaderNotAvailable
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.cluster.control.peer_network import PeerNetwork

TIMEOUT_SECONDS: Final = 2.0


class RemoteLogs:
    """Methods raise `LeaderNotAvailable`. A broker that fails to respond is skipped for the rest of the scrape."""

    def __init__(self, broker: Broker, network: PeerNetwork) -> None:
        self._broker = broker
        self._network = network
        self._offsets: dict[tuple[int, str], dict[int, tuple[int, int]]] = {}
        self._unreachable: set[int] = set()

    def begin_scrape(self) -> None:
        self._offsets.clear()
        self._unreachable.clear()

    async def offsets(self, partition: Partition) -> tuple[int, int]:
        """Return the log start offset and high watermark, requested once per scrape for each leader and topic."""
        topic, number = partition.topic_partition
        key = (self._leader(partition), topic)
        if key not in self._offsets:
            starts, ends = await self._list(*key, EARLIEST_TIMESTAMP), await self._list(*key, LATEST_TIMESTAMP)
            self._offsets[key] = {index: (starts[index], ends[index]) for index in starts.keys() & ends.keys()}
        if number not in self._offsets[key]:
            raise LeaderNotAvailable
        return self._offsets[key][number]

    async def batches(
        self, partition: Partition, offset: int, max_bytes: int, isolation: IsolationLevel
    ) -> tuple[bytes, list[tuple[int, int]], int]:
        """Return batches from the one that holds `offset`, their aborted transactions and the last stable offset."""
        number = partition.topic_partition.partition
        wanted = FetchPartition(partition=number, fetch_offset=offset, partition_max_bytes=max_bytes)
        request = FetchRequest(
            isolation_level=isolation, topics=[FetchTopic(topic_id=partition.topic_id, partitions=[wanted])]
        )
        response = await self._call(self._leader(partition), request)
        found = next((one for topic in response.responses for one in topic.partitions if not one.error_code), None)
        if found is None:
            raise LeaderNotAvailable
        aborted = [(one.producer_id, one.first_offset) for one in found.aborted_transactions or ()]
        return bytes(found.records or b""), aborted, found.last_stable_offset

    async def _list(self, node_id: int, topic: str, timestamp: int) -> dict[int, int]:
        wanted = [
            ListOffsetsPartition(partition_index=number, timestamp=timestamp)
            for number, partition in enumerate(self._broker.partitions_of(topic))
            if self._leader(partition) == node_id
        ]
        request = ListOffsetsRequest(replica_id=-1, topics=[ListOffsetsTopic(name=topic, partitions=wanted)])
        results = (await self._call(node_id, request)).topics
        return {one.partition_index: one.offset for found in results for one in found.partitions if not one.error_code}

    def _leader(self, partition: Partition) -> int:
        return self._broker.membership.leader_for(partition.topic_partition)

    async def _call(self, node_id: int, request: Message) -> Any:
        if node_id >= 0 and node_id not in self._unreachable:
            response: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
            self._network.send(node_id, request, response.set_result)
            await asyncio.wait([response], timeout=TIMEOUT_SECONDS)
            if response.done() and response.result() is not None:
                return response.result()
            self._unreachable.add(node_id)
        raise LeaderNotAvailable
