"""A transactional producer that sends one request per call, in either protocol generation, and raises its errors."""

import asyncio
from collections import Counter

from ottla import decode
from ottla.common.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest
from ottla.common.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from ottla.common.protocol.messages.describe_transactions import DescribeTransactionsRequest
from ottla.common.protocol.messages.end_txn import EndTxnRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestTopic
from ottla.common.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from ottla.errors import KafkaError, error_for_code
from ottla.model import IsolationLevel
from tests.support.batches import batch
from tests.support.wire import fetch_request, produce_request

KIP_98, KIP_890 = PROTOCOLS = ("kip-98", "kip-890")


def check(code):
    if code:
        raise error_for_code(code)


async def retrying(call, *arguments, **named):
    """Repeat a call after retriable errors, a bounded number of times."""
    for attempt in range(100):
        try:
            return await call(*arguments, **named)
        except KafkaError as error:
            if not error.retriable:
                raise
        await asyncio.sleep(attempt / 100)
    return await call(*arguments, **named)


async def find_coordinators(connection):
    for key_type in (0, 1):
        check((await connection.request(FindCoordinatorRequest(key="x", key_type=key_type), 3)).error_code)


class WireProducer:
    """Writes to topic `t`, and commits offsets of `t-0` for a group named like its transactional id."""

    def __init__(self, connection, protocol, transactional_id="x"):
        self.connection = connection
        self.transactional_id = transactional_id
        self.is_implicit = protocol == KIP_890
        self.producer_id = self.epoch = -1
        self.sequences = Counter()

    @property
    def identity(self):
        return self.producer_id, self.epoch

    def _fields(self, prefix=""):
        names = ("transactional_id", "producer_id", "producer_epoch")
        return {
            prefix + name: value for name, value in zip(names, (self.transactional_id, *self.identity), strict=True)
        }

    def _adopt(self, response):
        self.producer_id, self.epoch = response.producer_id, response.producer_epoch
        self.sequences = Counter()

    async def init(self, timeout_ms=900_000):
        request = InitProducerIdRequest(**self._fields(), transaction_timeout_ms=timeout_ms)
        response = await self.connection.request(request, 5)
        check(response.error_code)
        self._adopt(response)
        return self

    async def add(self, *partitions):
        topics = [AddPartitionsToTxnTopic(name="t", partitions=list(partitions))]
        request = AddPartitionsToTxnRequest(**self._fields("v3_and_below_"), v3_and_below_topics=topics)
        for result in (await self.connection.request(request, 3)).results_by_topic_v3_and_below[0].results_by_partition:
            check(result.partition_error_code)

    def produce_request(self, value, partition=0):
        producer = (*self.identity, self.sequences[partition])
        records = batch(value, keys=[b"key"], producer=producer, is_transactional=True)
        request = produce_request({"t": {partition: records}}, transactional_id=self.transactional_id)
        return request, 12 if self.is_implicit else 11

    async def produce(self, value, partition=0):
        response = await self.connection.request(*self.produce_request(value, partition))
        check(response.responses[0].partition_responses[0].error_code)
        self.sequences[partition] += 1

    async def write(self, value, partition=0):
        if not self.is_implicit:
            await self.add(partition)
        await self.produce(value, partition)

    async def send_offset(self, offset, partition=0, **member):
        fields = {**self._fields(), "group_id": self.transactional_id}
        if not self.is_implicit:
            check((await self.connection.request(AddOffsetsToTxnRequest(**fields), 3)).error_code)
        partitions = [TxnOffsetCommitRequestPartition(partition_index=partition, committed_offset=offset)]
        topics = [TxnOffsetCommitRequestTopic(name="t", partitions=partitions)]
        request = TxnOffsetCommitRequest(**fields, **member, topics=topics)
        check((await self.connection.request(request, 5 if self.is_implicit else 4)).topics[0].partitions[0].error_code)

    async def end(self, commit):
        request = EndTxnRequest(**self._fields(), committed=commit)
        response = await self.connection.request(request, 5 if self.is_implicit else 3)
        check(response.error_code)
        if self.is_implicit:
            self._adopt(response)

    async def describe(self):
        request = DescribeTransactionsRequest(transactional_ids=[self.transactional_id])
        (state,) = (await self.connection.request(request, 0)).transaction_states
        check(state.error_code)
        return state

    async def stable_offset(self):
        topics = [OffsetFetchRequestTopic(name="t", partition_indexes=[0])]
        request = OffsetFetchRequest(group_id=self.transactional_id, topics=topics, require_stable=True)
        response = await self.connection.request(request, 7)
        check(response.error_code or response.topics[0].partitions[0].error_code)
        return response.topics[0].partitions[0].committed_offset


class CommittedReader:
    """Reads one partition of `t` with `read_committed`."""

    def __init__(self, connection, partition=0):
        self.connection = connection
        self.partition = partition
        self.position = 0
        self.is_blocked = False

    async def read(self):
        """Return the values from the current position up to the last stable offset."""
        values = []
        while True:
            # Small fetches are copied, so they also work on files in memory, which sendfile cannot read.
            request = fetch_request({"t": {self.partition: self.position}}, partition_max_bytes=16_000)
            request.isolation_level = IsolationLevel.READ_COMMITTED
            found = (await self.connection.request(request, 12)).responses[0].partitions[0]
            check(found.error_code)
            decoded = decode(
                found.records or b"",
                self.position,
                found.high_watermark,
                isolation_level=IsolationLevel.READ_COMMITTED,
                last_stable_offset=found.last_stable_offset,
                aborted_transactions=[(one.producer_id, one.first_offset) for one in found.aborted_transactions or ()],
            )
            values += [record.value for record in decoded.records]
            self.position = decoded.next_fetch_offset
            self.is_blocked = found.last_stable_offset < found.high_watermark
            if self.position >= found.last_stable_offset:
                return values


async def committed(connection, partition=0):
    """Return all committed values of a partition, which must have no open transaction."""
    reader = CommittedReader(connection, partition)
    values = await reader.read()
    assert not reader.is_blocked
    return values
