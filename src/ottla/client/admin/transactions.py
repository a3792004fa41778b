"""Transaction administration (`Admin.transactions`, KIP-664)."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.client.admin.configs import ConfigResource, describe_rows
from ottla.client.admin.controller import call_all_brokers, named_error, only
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error, reworded
from ottla.client.group.coordinator import TRANSACTION, CoordinatorLink
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.requests.leaders import call_leaders
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
from ottla.common.protocol.messages.describe_transactions import (
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.common.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from ottla.common.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from ottla.errors import InvalidRequest, InvalidTxnState, KafkaError, TransactionalIdNotFound, UnknownTopicOrPartition
from ottla.model import TopicPartition
lazy from ottla.client.admin.replicas import Replicas
lazy from ottla.common.config.topic_settings import MIRROR

FENCE_TIMEOUT_MS: Final = 1_000
"""The transaction timeout registered by `fence`: small enough for any broker's transaction.max.timeout.ms."""


class TransactionListing(NamedTuple):
    """A transactional id with its state, such as "Ongoing", and its coordinator's node id."""

    transactional_id: str
    state: str
    producer_id: int
    coordinator_id: int


class TransactionDescription(NamedTuple):
    """The current or latest transaction of a transactional id. `start_time_ms` is None if it has had none."""

    transactional_id: str
    state: str
    producer_id: int
    producer_epoch: int
    timeout_ms: int
    start_time_ms: int | None
    partitions: Sequence[TopicPartition]


class HangingTransaction(NamedTuple):
    """A transaction that is open in a partition from `start_offset` on, and that no coordinator will end."""

    topic: str
    partition: int
    start_offset: int
    producer_id: int
    producer_epoch: int


@checked_arguments
class Transactions:
    """Transaction operations, available as `Admin.transactions`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def list_transactions(
        self,
        *,
        states: Iterable[str] = (),
        producer_ids: Iterable[int] = (),
        min_duration_ms: int | None = None,
        pattern: str | None = None,
    ) -> list[TransactionListing]:
        """List the transactional ids of all coordinators.

        Args:
            states: Only these states, such as "Ongoing" or "CompleteCommit".
            producer_ids: Only these producer ids.
            min_duration_ms: Only transactions that started longer ago.
            pattern: Only ids that match this RE2 expression.

        Returns:
            The entries, sorted by transactional id.

        Raises:
            InvalidRequest: A state name is unknown.
            UnsupportedVersion: A broker does not support a given filter.
        """
        request = ListTransactionsRequest(
            state_filters=list(states),
            producer_id_filters=list(producer_ids),
            duration_filter=-1 if min_duration_ms is None else min_duration_ms,
            transactional_id_pattern=pattern,
        )
        responses = await call_all_brokers(self._cluster, ApiKey.LIST_TRANSACTIONS, request, ListTransactionsResponse)
        found: dict[str, TransactionListing] = {}
        for node_id, response in responses.items():
            if response.unknown_state_filters:
                raise InvalidRequest(f"unknown transaction states: {', '.join(response.unknown_state_filters)}")
            for row in response.transaction_states:
                name = row.transactional_id
                found[name] = TransactionListing(name, row.transaction_state, row.producer_id, node_id)
        return sorted(found.values())

    async def describe(self, transactional_id: str) -> TransactionDescription:
        """Describe the transaction of a transactional id.

        Args:
            transactional_id: The id.

        Returns:
            Its state, producer and partitions.

        Raises:
            TransactionalIdNotFound: The id is unknown or has expired.
        """
        response = await CoordinatorLink(self._cluster, transactional_id, TRANSACTION).call(
            ApiKey.DESCRIBE_TRANSACTIONS,
            DescribeTransactionsRequest(transactional_ids=[transactional_id]),
            DescribeTransactionsResponse,
            lambda response: response.transaction_states[0].error_code,
        )
        row = response.transaction_states[0]
        if error := named_error(row.error_code, None, transactional_id):
            raise error
        return TransactionDescription(
            transactional_id,
            row.transaction_state,
            row.producer_id,
            row.producer_epoch,
            row.transaction_timeout_ms,
            row.transaction_start_time_ms if row.transaction_start_time_ms >= 0 else None,
            sorted(TopicPartition(topic.topic, number) for topic in row.topics for number in topic.partitions),
        )

    async def find_hanging(self, partitions: Iterable[TopicPartition]) -> list[HangingTransaction]:
        """Find the transactions that block `read_committed` consumers until they are ended with `abort`.

        Needs permission to describe all transactional ids; a transaction of a hidden id would seem to hang.

        Args:
            partitions: The partitions to examine. Unknown ones are ignored.

        Returns:
            The open transactions that no coordinator tracks, sorted by partition and offset.

        Raises:
            KafkaError: A partition or a coordinator is unavailable.
        """
        suspects = await self._open_in(partitions)
        if not suspects:
            return []
        tracked: set[tuple[int, str, int]] = set()
        for listing in await self.list_transactions(producer_ids={one.producer_id for one in suspects}):
            with suppress(TransactionalIdNotFound):
                found = await self.describe(listing.transactional_id)
                tracked.update((found.producer_id, *partition) for partition in found.partitions)
        suspects = {one for one in suspects if (one.producer_id, one.topic, one.partition) not in tracked}
        still_open = await self._open_in({TopicPartition(one.topic, one.partition) for one in suspects})
        suspects &= still_open  # the others ended normally in the meantime
        mirrors = await self._mirrors_among({one.topic for one in suspects})
        return sorted(one for one in suspects if one.topic not in mirrors)

    async def _mirrors_among(self, topics: set[str]) -> set[str]:
        """Return the topics that are mirrors. One whose settings cannot be read counts as an ordinary topic.

        A mirror's open transactions are not hanging, because their coordinators are in the source cluster.
        """
        if not topics:
            return set()
        request = DescribeConfigsRequest(resources=describe_rows(list(map(ConfigResource.topic, topics)), [MIRROR]))
        response = await self._cluster.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse)
        rows = response.results
        return {row.resource_name for row in rows for one in row.configs if one.name == MIRROR and one.value}

    async def _open_in(self, partitions: Iterable[TopicPartition]) -> set[HangingTransaction]:
        found: set[HangingTransaction] = set()
        for partition, producers in (await Replicas(self._cluster).producers(partitions)).items():
            if isinstance(producers, UnknownTopicOrPartition):
                continue
            if isinstance(producers, KafkaError):
                raise reworded(producers, f"{partition} cannot be examined: {producers}")
            found.update(
                HangingTransaction(*partition, one.txn_start_offset, one.producer_id, one.producer_epoch)
                for one in producers
                if one.txn_start_offset >= 0
            )
        return found

    async def fence(self, transactional_id: str) -> None:
        """Abort the id's open transaction, if any, and fence its producer.

        Args:
            transactional_id: The id. It is registered if it is unknown.

        Raises:
            KafkaError: The coordinator rejected the request.
        """
        request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=FENCE_TIMEOUT_MS)
        link = CoordinatorLink(self._cluster, transactional_id, TRANSACTION)
        response = await link.call(ApiKey.INIT_PRODUCER_ID, request, InitProducerIdResponse)
        raise_error(response.error_code)

    async def abort(self, partition: TopicPartition, start_offset: int) -> None:
        """Abort a hanging transaction in one partition by writing a marker, bypassing the coordinator.

        Use `fence` for a transaction that its coordinator still tracks: its other partitions could still commit.

        Args:
            partition: The blocked partition.
            start_offset: The transaction's first offset, as reported by `find_hanging`.

        Raises:
            InvalidTxnState: No open transaction starts at this offset.
            KafkaError: The leader rejected the marker.
        """
        producers = only(await Replicas(self._cluster).producers([partition]))
        by_start = {producer.txn_start_offset: producer for producer in producers if producer.txn_start_offset >= 0}
        producer = by_start.get(start_offset)
        if producer is None:
            raise InvalidTxnState(
                f"{partition}: no open transaction starts at offset {start_offset} (open: {sorted(by_start) or 'none'})"
            )
        marker = WritableTxnMarker(
            producer_id=producer.producer_id,
            producer_epoch=producer.producer_epoch,
            transaction_result=False,
            topics=[WritableTxnMarkerTopic(name=partition.topic, partition_indexes=[partition.partition])],
            coordinator_epoch=max(producer.coordinator_epoch, 0),
        )

        async def write(connection: Connection, _: object) -> dict[TopicPartition, KafkaError | None]:
            request = WriteTxnMarkersRequest(markers=[marker])
            response = await connection.call(ApiKey.WRITE_TXN_MARKERS, request, WriteTxnMarkersResponse)
            return {partition: named_error(response.markers[0].topics[0].partitions[0].error_code, None, partition)}

        only(await call_leaders(self._cluster, [partition], write))
