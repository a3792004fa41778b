"""`ClusterPeers`: routes the calls of coordinators and partition leaders to the brokers that own their targets."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import partial

from ottla.broker.broker import Broker
from ottla.broker.local_peers import LocalPeers
from ottla.broker.metadata.image import NO_LEADER
from ottla.broker.runtime.peers import AddPartitions, PartitionErrors, PartitionsReply
from ottla.cluster.control.peer_network import PeerNetwork
from ottla.errors import KafkaError, NetworkException, OperationNotAttempted, UnknownTopicOrPartition, error_for_code
from ottla.model import TRANSACTION_TOPIC, TopicPartition, TxnMarker
from ottla.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from ottla.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)


class ClusterPeers(LocalPeers):
    """The `Peers` of a cluster broker. A call whose target has no other leader is delivered locally."""

    def __init__(self, broker: Broker, call_soon: Callable[[Callable[[], None]], None], network: PeerNetwork) -> None:
        super().__init__(broker, call_soon)
        self._network = network

    def add_partitions_to_txn(self, request: AddPartitions, reply: PartitionsReply) -> None:
        node_id = self._remote_coordinator(TRANSACTION_TOPIC, request.transactional_id)
        if node_id is None:
            super().add_partitions_to_txn(request, reply)
            return
        transaction = AddPartitionsToTxnTransaction(
            transactional_id=request.transactional_id,
            producer_id=request.producer.producer_id,
            producer_epoch=request.producer.epoch,
            verify_only=request.verify_only,
            topics=[
                AddPartitionsToTxnTopic(name=name, partitions=some) for name, some in _by_topic(request.partitions)
            ],
        )

        def done(response: AddPartitionsToTxnResponse | None) -> None:
            codes = {
                TopicPartition(topic.name, one.partition_index): one.partition_error_code
                for result in (() if response is None else response.results_by_transaction)
                for topic in result.topic_results
                for one in topic.results_by_partition
            }
            reply(_errors(request.partitions, codes))

        self._network.send(node_id, AddPartitionsToTxnRequest(transactions=[transaction]), done)

    def write_txn_markers(
        self, marker: TxnMarker, partitions: Collection[TopicPartition], reply: PartitionsReply
    ) -> None:
        pending: dict[int | None, list[TopicPartition]] = {None: []}
        for partition in partitions:
            pending.setdefault(self._remote_leader(partition), []).append(partition)
        errors: dict[TopicPartition, KafkaError] = {}

        def collect(node_id: int | None, failures: PartitionErrors) -> None:
            errors.update(failures)
            del pending[node_id]
            if not pending:
                reply(errors)

        for node_id, led in pending.items():
            if node_id is None:
                super().write_txn_markers(marker, led, partial(collect, None))
            else:
                self._send_markers(node_id, marker, led, partial(collect, node_id))

    def _send_markers(
        self, node_id: int, marker: TxnMarker, partitions: Collection[TopicPartition], reply: PartitionsReply
    ) -> None:
        producer, is_commit, coordinator_epoch, version = marker
        requested = WritableTxnMarker(
            producer_id=producer.producer_id,
            producer_epoch=producer.epoch,
            transaction_result=is_commit,
            coordinator_epoch=coordinator_epoch,
            transaction_version=version,
            topics=[WritableTxnMarkerTopic(name=name, partition_indexes=some) for name, some in _by_topic(partitions)],
        )

        def done(response: WriteTxnMarkersResponse | None) -> None:
            codes = {
                TopicPartition(topic.name, one.partition_index): one.error_code
                for result in (() if response is None else response.markers)
                for topic in result.topics
                for one in topic.partitions
            }
            reply(_errors(partitions, codes))

        self._network.send(node_id, WriteTxnMarkersRequest(markers=[requested]), done)

    def _remote_leader(self, partition: TopicPartition) -> int | None:
        leader = self._broker.membership.leader_for(partition)
        return None if leader in (NO_LEADER, self._broker.node_id) else leader

    def _remote_coordinator(self, topic: str, key: str) -> int | None:
        shards = self._broker.shards_of(topic)
        return self._remote_leader(TopicPartition(topic, shards.partition_of(key))) if shards.partition_count else None


def _by_topic(partitions: Iterable[TopicPartition]) -> Iterable[tuple[str, list[int]]]:
    topics: dict[str, list[int]] = defaultdict(list)
    for topic, number in partitions:
        topics[topic].append(number)
    return topics.items()


def _errors(partitions: Iterable[TopicPartition], codes: dict[TopicPartition, int]) -> PartitionErrors:
    return {one: error for one in partitions if (error := _error(codes.get(one))) is not None}


def _error(code: int | None) -> KafkaError | None:
    """Convert a peer's error code, or None if it did not respond.

    A peer that does not know a topic may only lag. Taking that for a deletion would skip a transaction's marker.
    """
    if code is None or code in (UnknownTopicOrPartition.code, OperationNotAttempted.code):
        return NetworkException("the broker is unreachable or its metadata is outdated")
    return error_for_code(code)
