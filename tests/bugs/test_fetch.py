"""Fetch: which bytes a reader gets, when, and what a session remembers."""

import asyncio
import time
import tracemalloc
from pathlib import Path
from typing import cast

import pytest

from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic, ForgottenTopic
from ottla.common.protocol.messages.metadata import MetadataRequest
from ottla.common.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla.common.records.batch import split_batches
from ottla.common.records.compression import Codec
from ottla.model import EARLIEST_TIMESTAMP
from tests.support.batches import batch
from tests.support.collector import without_full_collections
from tests.support.wire import WireBroker, batches_of, fetch_request, on_broker, open_broker, produce_request

pytestmark = pytest.mark.slow

OFFSET_OUT_OF_RANGE = 1
UNKNOWN_TOPIC_OR_PARTITION = 3
KAFKA_STORAGE_ERROR = 56
FETCH_SESSION_ID_NOT_FOUND = 70
INVALID_FETCH_SESSION_EPOCH = 71
FENCED_LEADER_EPOCH = 74
UNKNOWN_LEADER_EPOCH = 75
KIB = 1 << 10
MIB = 1 << 20
PAST_THE_TIMEOUT_MS = 600_000
"""A fetch that waits this long fails the test, which gives up on a response much earlier."""


def sizes(response: FetchResponse) -> dict[int, int]:
    """Bytes of records that a response has, by partition."""
    rows = [row for topic in response.responses for row in topic.partitions]
    return {row.partition_index: len(cast(memoryview, row.records)) for row in rows}


@on_broker()
async def test_fetch_max_bytes_applies_across_all_partitions(broker: WireBroker) -> None:
    """redpanda-data/redpanda#3420 "kafka: limit bytes in many-partition fetch", "apply max bytes limit when reading
    batches from cache"; franz-go "fix missing reset of `nbytes` variable while fetching": two hundred times the
    limit, or always nothing for the later partitions."""
    count, size = 100, 100 * KIB
    await broker.create("t", partitions=count)
    records = batch(bytes(size))
    await broker.request(produce_request({"t": dict.fromkeys(range(count), records)}), 12)
    positions = dict.fromkeys(range(count), 0)
    for _ in range(2):
        response = await broker.request(fetch_request({"t": positions}, max_bytes=MIB), 12)
        got = sizes(response)
        assert 9 * size < sum(got.values()) <= MIB
    response = await broker.request(fetch_request({"t": positions}, max_bytes=1), 12)
    assert sum(sizes(response).values()) == len(records)


@on_broker()
async def test_no_partition_of_a_session_starves(broker: WireBroker) -> None:
    """redpanda "fixed starvation bug in handling fetch session partition" (KIP-227): where the budget is one batch, the
    first partition had it every time."""
    await broker.create("t", partitions=3)
    for _ in range(20):
        await broker.request(produce_request({"t": {p: batch(bytes(KIB)) for p in range(3)}}), 12)
    positions = dict.fromkeys(range(3), 0)
    response = await broker.request(fetch_request({"t": positions}, max_bytes=KIB, session=(0, 0)), 12)
    served = dict.fromkeys(range(3), 0)
    for epoch in range(1, 31):
        for row in (row for topic in response.responses for row in topic.partitions):
            if row.records:
                served[row.partition_index] += 1
                positions[row.partition_index] = list(split_batches(row.records))[-1].next_offset
        request = fetch_request({"t": positions}, max_bytes=KIB, session=(response.session_id, epoch))
        response = await broker.request(request, 12)

    assert min(served.values()) >= 9, served


@on_broker()
async def test_offsets_outside_the_log_get_offset_out_of_range(broker: WireBroker) -> None:
    """redpanda-data/redpanda#4181 "validate fetch offset against high watermark", #8869 (empty partitions), "fixed
    validating fetch offset": success beyond the end, or an error on an empty partition."""
    await broker.create("t")
    for number in range(10):
        await broker.append("t", b"%d" % number)
    await broker.delete_records("t", 5)
    codes = {offset: (await broker.fetch("t", offset)).error_code for offset in (-1, 0, 4, 5, 9, 10, 11, 2**62)}
    await broker.create("new")
    fresh = await broker.fetch("new", 0)
    beyond = await broker.fetch("t", 11)

    out = OFFSET_OUT_OF_RANGE
    assert codes == {-1: out, 0: out, 4: out, 5: 0, 9: 0, 10: 0, 11: out, 2**62: out}
    assert (fresh.error_code, fresh.high_watermark, fresh.records) == (0, 0, b"")
    assert (beyond.high_watermark, beyond.records) == (-1, b"")


@on_broker()
async def test_a_long_poll_ends_with_the_first_record(broker: WireBroker) -> None:
    """nisshi-io/nisshi#672, #674 "propagate max_wait on fetch", KAFKA-13767: an empty response at once, or the whole
    wait."""
    await broker.create("t", partitions=2)
    waiting = broker.peer.send(fetch_request({"t": {0: 0, 1: 0}}, max_wait_ms=PAST_THE_TIMEOUT_MS), 12)
    other = await broker.connect()
    await other.request(MetadataRequest(topics=[]), 12)  # the fetch waits by then, or will find the record
    await other.request(produce_request({"t": {1: batch(b"news")}}), 12)
    response = await broker.peer.receive_response(FetchResponse, 12, waiting)

    assert sizes(response) == {0: 0, 1: len(batch(b"news"))}


@on_broker()
async def test_a_long_poll_returns_the_available_records_at_its_timeout(broker: WireBroker) -> None:
    """nisshi-io/nisshi#672, KAFKA-13767: ten bytes where a gigabyte was wanted come after the wait, and come."""
    await broker.create("t")
    await broker.append("t", b"little")
    begin = time.monotonic()
    response = await broker.request(fetch_request({"t": {0: 0}}, max_wait_ms=300, min_bytes=10**9), 12)

    assert time.monotonic() - begin > 0.25
    assert sizes(response) == {0: len(batch(b"little"))}


@on_broker()
async def test_a_partition_error_ends_a_fetch_without_waiting(broker: WireBroker) -> None:
    """KAFKA-13767 (fetch waited although it could return). Missing partitions are reported beside the others."""
    await broker.create("t", partitions=2)
    response = await broker.request(fetch_request({"t": {0: 0, 1: 99}}, max_wait_ms=PAST_THE_TIMEOUT_MS), 12)
    only_gone = await broker.request(fetch_request({"t": {7: 0}}, max_wait_ms=PAST_THE_TIMEOUT_MS), 12)
    begin = time.monotonic()
    gone = await broker.request(fetch_request({"t": {0: 0, 7: 0}}, max_wait_ms=300), 12)

    assert time.monotonic() - begin > 0.25
    assert [row.error_code for row in only_gone.responses[0].partitions] == [UNKNOWN_TOPIC_OR_PARTITION]
    assert [row.error_code for row in response.responses[0].partitions] == [0, OFFSET_OUT_OF_RANGE]
    assert {row.error_code for row in gone.responses[0].partitions} == {0, UNKNOWN_TOPIC_OR_PARTITION}


@without_full_collections()
@on_broker()
async def test_idle_readers_cost_nothing_while_they_wait(broker: WireBroker) -> None:
    """KAFKA-13767, nisshi-io/nisshi#672: two hundred idle consumers kept a core busy."""
    await broker.create("t")
    readers = [await broker.connect() for _ in range(100)]
    for reader in readers:
        reader.send(fetch_request({"t": {0: 0}}, max_wait_ms=1500), 12)
    await broker.request(MetadataRequest(topics=[]), 12)
    begin = time.process_time()
    responses = [await reader.receive_response(FetchResponse, 12, 1) for reader in readers]

    assert time.process_time() - begin < 0.5
    assert all(sizes(response) == {0: 0} for response in responses)


@pytest.mark.parametrize("codec", [Codec.NONE, Codec.GZIP])
@on_broker()
async def test_a_batch_comes_whole_from_any_of_its_offsets(broker: WireBroker, codec: Codec) -> None:
    """KAFKA-5360 "Down-converted uncompressed batches should respect fetch offset", nisshi "header_fetch.sql used the
    requested fetch offset for the first record": wrong deltas, or the headers of another record."""
    await broker.create("t")
    await broker.append("t", *[b"v%d" % n for n in range(10)], codec=codec)
    await broker.append("t", b"next")
    for offset in (0, 7, 9):
        (first, second) = batches_of(await broker.fetch("t", offset))
        assert (first.base_offset, first.last_offset, second.base_offset) == (0, 9, 10)
        assert [record.value for record in first.records()] == [b"v%d" % n for n in range(10)]


async def incremental(
    broker: WireBroker, session: tuple[int, int], *, forget: dict[str, list[int]] | None = None
) -> FetchResponse:
    request = fetch_request({}, session=session)
    request.forgotten_topics_data = [ForgottenTopic(topic=t, partitions=p) for t, p in (forget or {}).items()]
    response: FetchResponse = await broker.request(request, 12)
    return response


@on_broker()
async def test_an_incremental_fetch_returns_only_changed_partitions(broker: WireBroker) -> None:
    """redpanda-data/redpanda#1123 "fixed incorrect handling of empty incremental fetch requests", KAFKA-17102
    "FetchRequest#forgottenTopics would return incorrect data"."""
    await broker.create("t", partitions=3)
    full = await broker.request(fetch_request({"t": dict.fromkeys(range(3), 0)}, session=(0, 0)), 12)
    assert full.session_id > 0
    assert sizes(full) == {0: 0, 1: 0, 2: 0}
    session_id = full.session_id

    assert sizes(await incremental(broker, (session_id, 1))) == {}
    await broker.append("t", b"a", partition=0)
    await broker.append("t", b"b", partition=1)
    news = await incremental(broker, (session_id, 2), forget={"t": [1]})
    assert sizes(news) == {0: len(batch(b"a"))}
    await broker.append("t", b"c", partition=1)
    assert 1 not in sizes(await incremental(broker, (session_id, 3)))


@on_broker()
async def test_a_session_is_strict_about_its_epoch(broker: WireBroker) -> None:
    """redpanda-data/redpanda#1123 and KIP-227: a skipped epoch means that a response was lost."""
    await broker.create("t")
    full = await broker.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)
    session_id = full.session_id
    assert (await incremental(broker, (session_id, 2))).error_code == INVALID_FETCH_SESSION_EPOCH
    assert (await incremental(broker, (session_id, 1))).error_code == 0
    assert (await incremental(broker, (session_id, 1))).error_code == INVALID_FETCH_SESSION_EPOCH
    unknown = session_id % (2**31 - 2) + 1
    assert (await incremental(broker, (unknown, 1))).error_code == FETCH_SESSION_ID_NOT_FOUND
    closed = await broker.request(fetch_request({}, session=(session_id, -1)), 12)
    assert closed.session_id == 0
    assert (await incremental(broker, (session_id, 2))).error_code == FETCH_SESSION_ID_NOT_FOUND


@on_broker({"max.incremental.fetch.session.cache.slots": "1"})
async def test_a_session_in_use_keeps_its_slot(broker: WireBroker) -> None:
    """KAFKA-9137 "Fix incorrect FetchSessionCache eviction logic": two clients put each other out all the time."""
    await broker.create("t")
    first = await broker.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)
    other = await broker.connect()
    second = await other.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)

    assert first.session_id > 0
    assert second.session_id == 0, "no room for a second session: it is served without one"
    assert (await incremental(broker, (first.session_id, 1))).error_code == 0


@on_broker()
async def test_a_deleted_topic_in_a_session_gets_unknown_topic_or_partition(broker: WireBroker) -> None:
    """KAFKA-17102 and its kind: a session by name must not go on in the topic that took the name's place, nor fall over
    a topic that is gone."""
    await broker.create("t")
    await broker.append("t", b"old")
    full = await broker.request(fetch_request({"t": {0: 0}}, session=(0, 0)), 12)
    await delete_topic(broker, "t")
    (gone,) = (await incremental(broker, (full.session_id, 1))).responses
    assert gone.partitions[0].error_code == UNKNOWN_TOPIC_OR_PARTITION


async def delete_topic(broker: WireBroker, name: str) -> None:
    response = await broker.request(DeleteTopicsRequest(topic_names=[name], timeout_ms=5000), 5)
    assert response.responses[0].error_code == 0


async def end_of_epoch(
    broker: WireBroker, epoch: int, *, current: int = -1, replica_id: int = -1, version: int = 4
) -> EpochEndOffset:
    rows = [OffsetForLeaderPartition(partition=0, current_leader_epoch=current, leader_epoch=epoch)]
    request = OffsetForLeaderEpochRequest(
        replica_id=replica_id, topics=[OffsetForLeaderTopic(topic="t", partitions=rows)]
    )
    response = await broker.request(request, version)
    row: EpochEndOffset = response.topics[0].partitions[0]
    return row


def test_leader_epochs_in_requests_are_validated(tmp_path: Path) -> None:
    """redpanda "k/fetch: validate leader epoch in fetch api" and "k/list_offsets: validate leader epoch", franz-go
    (kfake OffsetForLeaderEpoch), redpanda-data/redpanda#11864, KAFKA-6857: -1 compared literally, replica -2 refused,
    the current epoch was returned whichever one was requested."""

    async def main() -> None:
        settings = {"log.dirs": str(tmp_path)}
        async with open_broker(settings) as broker:
            await broker.create("t")
            await broker.append("t", b"a", b"b", b"c")
        async with open_broker(settings) as broker:
            await broker.append("t", b"d")
            (last,) = batches_of(await broker.fetch("t", 3))
            now = last.partition_leader_epoch
            assert now > 0
            expected = {-1: 0, now: 0, now - 1: FENCED_LEADER_EPOCH, now + 1: UNKNOWN_LEADER_EPOCH}
            for epoch, code in expected.items():
                assert (await broker.fetch("t", 0, leader_epoch=epoch)).error_code == code
                listed = await broker.list_offset("t", EARLIEST_TIMESTAMP, leader_epoch=epoch)
                assert listed.error_code == code
                for replica_id in (-1, -2):
                    ended = await end_of_epoch(broker, 0, current=epoch, replica_id=replica_id)
                    assert ended.error_code == code
            ends = {epoch: await end_of_epoch(broker, epoch) for epoch in (-1, 0, now - 1, now, now + 1)}
            assert {epoch: (row.leader_epoch, row.end_offset) for epoch, row in ends.items()} == {
                -1: (-1, -1),
                0: (0, 3),
                now - 1: (0, 3),
                now: (now, 4),
                now + 1: (-1, -1),
            }

    asyncio.run(main())


def test_a_segment_that_cannot_be_read_is_an_error_in_every_version(tmp_path: Path) -> None:
    """KAFKA-3427 "broker can return incorrect version of fetch response when the broker hits an unknown exception",
    KAFKA-13258, KAFKA-13259, KAFKA-13260 "Fix error response generation"."""

    async def main() -> None:
        settings = {"log.dirs": str(tmp_path)}
        async with open_broker(settings) as broker:
            topic_id = await broker.create("t")
            await broker.create("healthy")
            await broker.append("t", b"v")
            await broker.append("healthy", b"v")
        segment = tmp_path / "t-0" / f"{0:020d}.log"
        segment.unlink()
        segment.mkdir()
        async with open_broker(settings) as broker:
            for version in range(4, 19):
                request = fetch_request({"t": {0: 0}})
                request.topics[0].topic_id = topic_id
                response = await broker.request(request, version)
                (row,) = response.responses[0].partitions
                assert row.error_code == KAFKA_STORAGE_ERROR, version
            assert (await broker.list_offset("t", EARLIEST_TIMESTAMP)).error_code == KAFKA_STORAGE_ERROR
            assert (await broker.produce("t", batch(b"v"))).error_code == KAFKA_STORAGE_ERROR
            assert await broker.read_all("healthy") == [(0, b"v")]

    asyncio.run(main())


@on_broker()
async def test_a_reader_that_does_not_read_costs_a_bounded_buffer(broker: WireBroker) -> None:
    """KAFKA-7639 and its kind, from the other side: unread responses must not pile up in memory."""
    await broker.create("t", partitions=16)
    for number in range(16):
        await broker.append("t", bytes(MIB - KIB), partition=number)
    positions = dict.fromkeys(range(16), 0)
    lazy = await broker.connect()
    tracemalloc.start()
    try:
        for _ in range(60):
            lazy.send(fetch_request({"t": positions}, max_bytes=16 * MIB), 12)
        for _ in range(20):
            await broker.request(MetadataRequest(topics=[]), 12)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    for number in range(3):
        response = await lazy.receive_response(FetchResponse, 12, number + 1)
        assert sum(sizes(response).values()) > 12 * MIB

    assert peak_bytes < 8 * MIB


@on_broker()
async def test_a_repeated_partition_appears_once_in_the_response(broker: WireBroker) -> None:
    """redpanda "kafka/s: Remove duplicate responses - offset_fetch" and its kind, for a fetch that names a partition
    twice: the last one counts."""
    await broker.create("t")
    await broker.append("t", b"v")
    request = fetch_request({"t": {0: 0}})
    twice = FetchRequest(
        replica_id=-1,
        max_wait_ms=0,
        min_bytes=1,
        max_bytes=MIB,
        session_epoch=-1,
        topics=[FetchTopic(topic="t", partitions=request.topics[0].partitions * 2)],
    )
    response = await broker.request(twice, 12)

    assert [row.partition_index for topic in response.responses for row in topic.partitions] == [0]
