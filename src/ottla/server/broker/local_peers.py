"""`LocalPeers`: the `Peers` of a single broker, which calls itself."""

import logging
from collections.abc import Callable, Collection

from ottla.errors import KafkaError, NotLeaderOrFollower
from ottla.model import EARLIEST_TIMESTAMP, EPOCH_BUMP_VERSION, TopicPartition, TxnMarker
from ottla.server.broker.runtime.peers import (
    AddPartitions,
    EmptyOffsetsReply,
    OffsetReply,
    PartitionRef,
    PartitionsReply,
    PositionsReply,
    StateReply,
)
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import wait_for
lazy from ottla.server.broker.broker import Broker
lazy from ottla.server.broker.runtime.share_state import StateCall

_log = logging.getLogger(__name__)


class LocalPeers:
    """Delivers each call in a later event-loop iteration, so that callers cannot depend on being local."""

    def __init__(self, broker: Broker, call_soon: Callable[[Callable[[], None]], None]) -> None:
        self._broker = broker
        self._call_soon = call_soon

    def add_partitions_to_txn(self, request: AddPartitions, reply: PartitionsReply) -> None:
        self._deliver(lambda: self._broker.transactions.add_partitions(request, EPOCH_BUMP_VERSION), reply)

    def write_txn_markers(
        self, marker: TxnMarker, partitions: Collection[TopicPartition], reply: PartitionsReply
    ) -> None:
        self._deliver(lambda: self._broker.participant.write_markers(marker, partitions), reply)

    def share_state(self, call: StateCall, reply: StateReply) -> None:
        self._deliver(lambda: self._broker.coordinators.share_state.serve(call), reply)

    def list_offset(self, timestamp: int, partition: TopicPartition, reply: OffsetReply) -> None:
        self._deliver(lambda: self._list_offset(timestamp, partition), reply)

    def read_empty_offsets(
        self, partition: PartitionRef, offsets: range, max_bytes: int, reply: EmptyOffsetsReply
    ) -> None:
        self._deliver(
            lambda: self._broker.coordinators.unread.inspector.read_empty_offsets(partition, offsets, max_bytes), reply
        )

    def coordinator_ids(self) -> list[int]:
        return [self._broker.config.node_id]

    def positions(self, partitions: Collection[PartitionRef], node_id: int, reply: PositionsReply) -> None:
        self._deliver(lambda: self._broker.coordinators.unread.positions.durable(partitions), reply)

    def produce(self, partition: TopicPartition, batch: bytes, reply: OffsetReply) -> None:
        self._deliver(lambda: self._produce(partition, batch), reply)

    def _list_offset(self, timestamp: int, partition: TopicPartition) -> Steps[int | KafkaError]:
        yield  # many calls arrive together, and each may open a log
        if self._broker.coordinators.is_closed:
            return NotLeaderOrFollower()
        try:
            offsets = self._broker.partition(*partition).offsets()
        except KafkaError as error:
            return error
        return offsets.log_start_offset if timestamp == EARLIEST_TIMESTAMP else offsets.high_watermark

    def _produce(self, partition: TopicPartition, batch: bytes) -> Steps[int | KafkaError]:
        try:
            target = self._broker.partition(*partition)
            ticket = yield from self._broker.append_in_steps(target, memoryview(bytearray(batch)))
            yield from wait_for(ticket)
        except KafkaError as error:
            return error
        return ticket.base_offset

    def _deliver[T](self, call: Callable[[], Steps[T]], reply: Callable[[T], None]) -> None:
        def serve() -> Steps[T]:
            return (yield from call())  # a first use imports the target; if that fails, the caller must live to retry

        def run() -> None:
            self._broker.time_slices.run(serve(), reply, _log_failure)

        self._call_soon(run)


def _log_failure(error: Exception) -> None:
    _log.error("an internal request failed; its caller will time out", exc_info=error)
