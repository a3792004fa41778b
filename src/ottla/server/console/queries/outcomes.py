"""Find out what became of the transactions that records belong to.

A partition's producer state names the open transactions. Below the first of them, a read_committed fetch lists the
aborted ones. Above it no response does, so the log is read up to each transaction's marker.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.network.cluster import Cluster
from ottla.client.requests.single_fetch import aborted_of
from ottla.common.records.batch import RecordBatch
from ottla.common.records.control import ControlType, control_type_of
from ottla.common.records.reading import NO_LIMIT, Aborted
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.search.fetching import batches_in, fetch

MAX_SECONDS: Final = 5.0


class Outcome(StrEnum):
    COMMITTED = "committed"
    ABORTED = "aborted"
    OPEN = "open"
    UNKNOWN = "unknown"


class Write(NamedTuple):
    """A record that a producer wrote in a transaction."""

    partition: int
    offset: int
    producer_id: int


type Outcomes = dict[Write, Outcome]


async def find_outcomes(admin: Admin, topic: str, writes: Iterable[Write]) -> Outcomes:
    """Return each write's outcome. It is `UNKNOWN` after an error, or if its marker is too far ahead."""
    outcomes = dict.fromkeys(writes, Outcome.UNKNOWN)
    by_partition: defaultdict[TopicPartition, list[Write]] = defaultdict(list)
    for write in sorted(outcomes):
        by_partition[TopicPartition(topic, write.partition)].append(write)

    async def resolve(partition: TopicPartition, starts: dict[int, int]) -> None:
        ended = []
        for write in by_partition[partition]:
            if write.offset >= starts.get(write.producer_id, NO_LIMIT):
                outcomes[write] = Outcome.OPEN
            else:
                ended.append(write)
        stable = min(starts.values(), default=NO_LIMIT)
        with suppress(KafkaError):
            await _from_aborted_list(admin.cluster, partition, [one for one in ended if one.offset < stable], outcomes)
            await _from_markers(
                admin.cluster, partition, [w for w in ended if outcomes[w] is Outcome.UNKNOWN], outcomes
            )

    if outcomes:
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(MAX_SECONDS):
                starts = await _open_transactions(admin, by_partition)
                await asyncio.gather(*(resolve(partition, starts.get(partition, {})) for partition in by_partition))
    return outcomes


async def _open_transactions(admin: Admin, keys: Iterable[TopicPartition]) -> dict[TopicPartition, dict[int, int]]:
    """Return their first offsets by producer id. Not every Kafka-compatible broker reports them."""
    return {
        partition: {one.producer_id: one.txn_start_offset for one in producers if one.txn_start_offset >= 0}
        for partition, producers in (await admin.replicas.producers(keys)).items()
        if not isinstance(producers, KafkaError)
    }


async def _from_aborted_list(cluster: Cluster, key: TopicPartition, writes: list[Write], outcomes: Outcomes) -> None:
    pending = writes[::-1]
    while pending:
        row = (await fetch(cluster, {key: pending[-1].offset}, IsolationLevel.READ_COMMITTED))[key]
        if pending[-1].offset >= row.last_stable_offset:
            return
        aborted = Aborted(aborted_of(row))
        for batch in batches_in(row)[0]:
            is_aborted = isinstance(batch, RecordBatch) and aborted.is_void(batch)
            while pending and pending[-1].offset < batch.next_offset:
                outcomes[pending.pop()] = Outcome.ABORTED if is_aborted else Outcome.COMMITTED


async def _from_markers(cluster: Cluster, key: TopicPartition, pending: list[Write], outcomes: Outcomes) -> None:
    position = 0
    while pending:
        position = max(position, pending[0].offset)
        row = (await fetch(cluster, {key: position}, IsolationLevel.READ_UNCOMMITTED))[key]
        for batch in batches_in(row)[0]:
            position = batch.next_offset
            if isinstance(batch, RecordBatch) and batch.is_control and (markers := batch.decode()):
                outcome = Outcome.ABORTED if control_type_of(markers[0]) is ControlType.ABORT else Outcome.COMMITTED
                ended = {one for one in pending if one.producer_id == batch.producer_id and one.offset < position}
                outcomes.update(dict.fromkeys(ended, outcome))
                pending = [one for one in pending if one not in ended]
        if position >= row.high_watermark:
            outcomes.update(dict.fromkeys(pending, Outcome.OPEN))
            return
