"""`ClusterPeers`: routes the calls of coordinators and partition leaders to the brokers that own their targets."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any, Final

from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages import fetch, list_offsets, offset_fetch, produce
from ottla.common.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTransaction,
)
from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ottla.common.protocol.share_state import add_entry, read_entry
from ottla.common.records.reading import Aborted, split_readable
from ottla.errors import KafkaError, NetworkException, OperationNotAttempted, UnknownTopicOrPartition, error_for_code
from ottla.model import SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC, IsolationLevel, TopicPartition, TxnMarker
from ottla.server.broker.broker import Broker
from ottla.server.broker.local_peers import LocalPeers
from ottla.server.broker.metadata.image import NO_LEADER
from ottla.server.broker.runtime.empty_offsets import EmptyOffsets, find_empty_offsets
from ottla.server.broker.runtime.peers import (
    PEER_TIMEOUT_MS,
    AddPartitions,
    EmptyOffsetsReply,
    OffsetReply,
    PartitionErrors,
    PartitionRef,
    PartitionsReply,
    Positions,
    PositionsReply,
    StateReply,
)
from ottla.server.broker.runtime.share_state import ShareState, StateCall
from ottla.server.broker.unread.positions import POSITION_TOPICS
from ottla.server.cluster.control.peer_network import PeerNetwork
from ottla.server.cluster.repeated_wait import RepeatedWait

OVERDUE_SECONDS: Final = 30
"""Longer than a failover. It is no outage: where only ready brokers can be reached, two would keep each other out."""


class ClusterPeers(LocalPeers):
    """The `Peers` of a cluster broker. A call whose target has no other leader is delivered locally."""

    def __init__(self, broker: Broker, call_soon: Callable[[Callable[[], None]], None], network: PeerNetwork) -> None:
        super().__init__(broker, call_soon)
        self._network = network
        self._waits: dict[str, RepeatedWait] = {}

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

        self._send(node_id, AddPartitionsToTxnRequest(transactions=[transaction]), done)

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

        self._send(node_id, WriteTxnMarkersRequest(markers=[requested]), done)

    def share_state(self, call: StateCall, reply: StateReply) -> None:
        node_id = self._remote_coordinator(SHARE_GROUP_STATE_TOPIC, call.key.coordinator_key)
        if node_id is None:
            super().share_state(call, reply)
            return
        request: Any = API[ApiKey(call.operation.value)].request()
        request.group_id = call.key.group_id
        fields = call.key._asdict() | call.state._asdict()
        add_entry(add_entry(request, "topics", fields), "partitions", fields)

        def result(response: Any) -> ShareState | KafkaError:
            entry = response.results[0].partitions[0]
            return error_for_code(entry.error_code, entry.error_message) or ShareState.of(*read_entry(entry))

        self._send(node_id, request, lambda it: reply(NetworkException() if it is None else result(it)))

    def list_offset(self, timestamp: int, partition: TopicPartition, reply: OffsetReply) -> None:
        node_id = self._remote_leader(partition)
        if node_id is None:
            super().list_offset(timestamp, partition, reply)
            return
        wanted = list_offsets.ListOffsetsPartition(partition_index=partition.partition, timestamp=timestamp)
        topic = list_offsets.ListOffsetsTopic(name=partition.topic, partitions=[wanted])

        def result(response: list_offsets.ListOffsetsResponse) -> int | KafkaError:
            entry = response.topics[0].partitions[0]
            return error_for_code(entry.error_code) or entry.offset

        request = list_offsets.ListOffsetsRequest(replica_id=-1, topics=[topic])
        self._send(node_id, request, lambda it: reply(NetworkException() if it is None else result(it)))

    def read_empty_offsets(
        self, partition: PartitionRef, offsets: range, max_bytes: int, reply: EmptyOffsetsReply
    ) -> None:
        node_id, number = self._remote_leader(partition.topic_partition), partition.topic_partition.partition
        if node_id is None:
            super().read_empty_offsets(partition, offsets, max_bytes, reply)
            return
        wanted = fetch.FetchPartition(partition=number, fetch_offset=offsets.start, partition_max_bytes=max_bytes)
        topic = fetch.FetchTopic(topic_id=partition.topic_id, partitions=[wanted])

        def result(entry: Any) -> EmptyOffsets | KafkaError:
            if not entry.records and offsets.start < entry.last_stable_offset:
                return NetworkException("the leader is still loading the records")
            batches, _ = split_readable(entry.records or b"", with_legacy=True)
            aborted = Aborted([(one.producer_id, one.first_offset) for one in entry.aborted_transactions or ()])
            return _error(entry.error_code) or find_empty_offsets(offsets.start, batches, aborted.is_void)

        def done(response: fetch.FetchResponse | None) -> None:
            topics = () if response is None else response.responses
            reply(result(topics[0].partitions[0]) if topics else NetworkException())

        self._send(node_id, fetch.FetchRequest(isolation_level=IsolationLevel.READ_COMMITTED, topics=[topic]), done)

    def coordinator_ids(self) -> list[int]:
        shards = (one.topic_partition for topic in POSITION_TOPICS for one in self._broker.partitions_of(topic))
        return sorted(set(map(self._broker.membership.leader_for, shards)))

    def positions(self, partitions: Collection[PartitionRef], node_id: int, reply: PositionsReply) -> None:
        if node_id == self._broker.node_id:
            super().positions(partitions, node_id, reply)
            return
        by_key = {(bytes(one.topic_id), one.topic_partition.partition): one for one in partitions}
        topics = [
            offset_fetch.OffsetFetchRequestTopics(topic_id=topic_id, partition_indexes=[number])
            for topic_id, number in by_key
        ]

        def result(response: offset_fetch.OffsetFetchResponse) -> Positions:
            found = Positions(is_complete=not any(group.error_code for group in response.groups))
            for group in response.groups:
                for topic in group.topics:
                    for row in topic.partitions:
                        found.add(group.group_id, by_key[topic.topic_id, row.partition_index], row.committed_offset)
            return found

        # A failure is neither retried nor reported as a hang, because the caller copes with an incomplete result.
        request = offset_fetch.OffsetFetchRequest(groups=[offset_fetch.OffsetFetchRequestGroup(topics=topics)])
        self._network.send(
            node_id, request, lambda it: reply(Positions(is_complete=False) if it is None else result(it))
        )

    def produce(self, partition: TopicPartition, batch: bytes, reply: OffsetReply) -> None:
        node_id, topic = self._remote_leader(partition), self._broker.find_topic(partition.topic)
        if node_id is None or topic is None:
            super().produce(partition, batch, reply)
            return
        records = produce.PartitionProduceData(index=partition.partition, records=batch)
        data = produce.TopicProduceData(topic_id=topic.topic_id, partition_data=[records])

        def result(response: produce.ProduceResponse) -> int | KafkaError:
            entry = response.responses[0].partition_responses[0]
            return _error(entry.error_code) or entry.base_offset

        request = produce.ProduceRequest(acks=-1, timeout_ms=PEER_TIMEOUT_MS, topic_data=[data])
        self._send(node_id, request, lambda it: reply(NetworkException() if it is None else result(it)))

    def _send(self, node_id: int, request: Message, done: Callable[[Any], None]) -> None:
        what = f"a request to broker {node_id} ({type(request).__name__})"
        if what not in self._waits:
            self._waits[what] = RepeatedWait(partial(self._broker.health.waits.begin, what, False, OVERDUE_SECONDS))

        def end(response: Message | None) -> None:
            self._waits[what].end_request(has_response=response is not None)
            done(response)

        self._waits[what].begin_request()
        self._network.send(node_id, request, end)

    def _remote_leader(self, partition: TopicPartition) -> int | None:
        leader = self._broker.membership.leader_for(partition)
        return None if leader in (NO_LEADER, self._broker.node_id) else leader

    def _remote_coordinator(self, topic: str, key: str) -> int | None:
        shards = self._broker.coordinators.shards_of(topic)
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
