"""Fetch and ListOffsets: unusual requests that the recordings do not cover."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from ottla.common.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla.common.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.dialects.kafka.handlers import fetch, list_offsets
from ottla.server.dialects.kafka.pending_rows import PendingRows
from ottla.server.storage_interface import Pending, Ticket
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

LATEST = -1
FENCED_LEADER_EPOCH = 74


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    harness = HandlerHarness(tmp_path)
    harness.controller.create_topics([TopicSpec("t", 1, 1)])
    return harness


def test_a_topic_without_partitions_is_omitted_from_the_response(harness: HandlerHarness) -> None:
    requested = [ListOffsetsPartition(partition_index=0, timestamp=LATEST)]
    topics = [ListOffsetsTopic(name="nope"), ListOffsetsTopic(name="t", partitions=requested)]

    response = harness.request(list_offsets, ListOffsetsRequest(topics=topics), 6)

    assert [topic.name for topic in response.topics] == ["t"]


@pytest.mark.parametrize("epoch", [-2, -(1 << 31)])
def test_a_leader_epoch_below_minus_one_is_ignored_by_fetch_but_fenced_by_list_offsets(
    harness: HandlerHarness, epoch: int
) -> None:
    partition = FetchPartition(current_leader_epoch=epoch, last_fetched_epoch=epoch, partition_max_bytes=100)
    fetched = harness.request(
        fetch, FetchRequest(topics=[FetchTopic(topic="t", partitions=[partition])], max_wait_ms=0), 12
    )
    requested = ListOffsetsPartition(current_leader_epoch=epoch, timestamp=LATEST)
    listed = harness.request(
        list_offsets, ListOffsetsRequest(topics=[ListOffsetsTopic(name="t", partitions=[requested])]), 6
    )

    assert fetched.responses[0].partitions[0].error_code == 0
    assert listed.topics[0].partitions[0].error_code == FENCED_LEADER_EPOCH


def test_a_search_that_has_paused_continues_only_within_a_time_slice(harness: HandlerHarness) -> None:
    attempts = []
    ticket = Ticket(SimpleNamespace(call_soon=lambda callback: callback()), -1, -1, -1, -1, is_durable=True)

    def attempt() -> None:
        attempts.append(None)
        if len(attempts) < 4:
            raise Pending(ticket)

    pending = PendingRows()
    pending.fill(SimpleNamespace(), attempt)

    assert [len(attempts) for _ in pending.wait(harness.broker, 1000)] == [1, 2, 3]
