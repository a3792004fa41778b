"""What the broker does only for acks=0, and that it does none of it for acks=1 or acks=all.

A producer with acks=0 gets no response, so the broker may drop its records or its connection. Any other producer must
get a true response, on every path that a request can take. The tests of a cluster, a mirror and the test broker do the
same for their own rules.
"""

import errno
from unittest.mock import patch

import pytest

from ottla.common.protocol.apis import ApiKey
from ottla.errors import CorruptMessage, KafkaStorageError, OutOfSpace, TransactionalIdAuthorizationFailed
from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.broker.security.quotas import PRODUCE, REQUEST_TIME
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.session import MAX_INLINE_BYTES
from ottla.server.dialects.session import Peer
from ottla.testing.clock import START_WALL_MS
from tests.server.dialects.kafka.conversation import Conversation
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.server.storage.harness import ManualOffload
from tests.support.batches import batch
from tests.support.wire import ACKS_ALL, produce_request

SMALL = batch(b"v", timestamp_ms=START_WALL_MS)
LARGE = batch(bytes(MAX_INLINE_BYTES * 2 // 3), timestamp_ms=START_WALL_MS)
SHAPES = {
    "one partition": {"a": {0: SMALL}},
    "two partitions": {"a": {1: SMALL, 0: SMALL}},
    "two topics": {"b": {0: SMALL}, "a": {0: SMALL}},
    "large": {"b": {0: LARGE}, "a": {0: LARGE}},
}
"""With acks, the first two take the fast path, the third the general path, and the last is handled in steps."""

with_acks = pytest.mark.parametrize("acks", [1, ACKS_ALL])
on_every_path = pytest.mark.parametrize("records", SHAPES.values(), ids=SHAPES)


class Scene:
    """A connection to a broker whose disk flushes only when the test says so. Each partition has one record."""

    def __init__(self, directory):
        self.disk = ManualOffload()
        self.harness = HandlerHarness(directory, self.disk)
        self.broker = self.harness.broker
        self.harness.controller.create_topics([TopicSpec("a", 2, 1), TopicSpec("b", 1, 1)])
        self.connection = Conversation(self.harness)
        self.connection.session = KafkaDialect(self.broker).connect(self.connection.channel, Peer("PLAINTEXT", "", 1))
        # A partition's first append does not take the fast path in a request for several.
        self.send({"a": {0: SMALL, 1: SMALL}, "b": {0: SMALL}}, ACKS_ALL)
        self.flush()

    def send(self, records, acks, *, times=1):
        request = produce_request(records, acks=acks)
        frames = [self.connection.frame(ApiKey.PRODUCE, 12, request, expects_response=acks != 0) for _ in range(times)]
        self.connection.send(b"".join(frames))
        self.run_loop()

    def run_loop(self):
        for _ in range(20):
            self.harness.advance(0)
            self.disk.run_loop()

    def flush(self):
        """Let the disk finish its work, and return the responses that have arrived."""
        self.disk.run_all()
        self.run_loop()
        return [response.message for response in self.connection.responses()]

    def high_watermark(self, topic, number):
        return self.broker.partition(topic, number).offsets().high_watermark

    def leave_no_space_for(self, topic, number):
        def guard(partition, config, size_bytes):
            if partition == (topic, number):
                raise OutOfSpace("no room")
            return 0

        self.broker.space.add_guard(guard)

    def set_quota(self, name, value):
        alteration = QuotaAlteration({"user": None}, [(name, value)])
        run_to_completion(self.broker.administration.alter_client_quotas([alteration]))


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path)


def results(response):
    """Return the error code and the base offset by topic and partition."""
    rows = [(topic.name, row) for topic in response.responses for row in topic.partition_responses]
    return {(name, row.index): (row.error_code, row.base_offset) for name, row in rows}


def stored_at(offset, records):
    return {(topic, number): (0, offset) for topic, partitions in records.items() for number in partitions}


def with_corrupt_batch(records):
    return records | {"a": records["a"] | {0: records["a"][0][:-1] + b"?"}}


@on_every_path
@with_acks
def test_records_are_acknowledged_only_after_their_flush(scene, acks, records):
    scene.send(records, acks, times=2)
    assert scene.connection.responses() == []
    assert list(map(results, scene.flush())) == [stored_at(1, records), stored_at(2, records)]
    assert scene.high_watermark("a", 0) == 3


@on_every_path
def test_records_without_acks_are_stored_and_get_no_response(scene, records):
    scene.send(records, 0, times=2)
    assert (scene.flush(), scene.high_watermark("a", 0), scene.connection.channel.is_closed) == ([], 3, False)


@on_every_path
@with_acks
def test_records_for_which_there_is_no_space_get_an_error(scene, acks, records):
    scene.leave_no_space_for("a", 0)
    scene.send(records, acks, times=2)
    refused = {("a", 0): (KafkaStorageError.code, -1)}
    assert list(map(results, scene.flush())) == [stored_at(1, records) | refused, stored_at(2, records) | refused]
    assert (scene.high_watermark("a", 0), scene.connection.channel.is_closed) == (1, False)


@with_acks
def test_requests_whose_shared_write_fails_get_an_error_each_and_can_be_sent_again(scene, acks):
    records, full = SHAPES["one partition"], OSError(errno.ENOSPC, "No space left on device")
    with patch("os.write", side_effect=full), patch("os.writev", side_effect=full):
        scene.send(records, acks, times=2)
    assert list(map(results, scene.flush())) == [{("a", 0): (KafkaStorageError.code, -1)}] * 2
    scene.harness.advance(60)
    scene.send(records, acks, times=2)
    assert list(map(results, scene.flush())) == [stored_at(1, records), stored_at(2, records)]


@on_every_path
def test_records_without_acks_for_which_there_is_no_space_are_dropped_and_the_connection_stays(scene, records):
    scene.leave_no_space_for("a", 0)
    scene.send(records, 0)
    assert (scene.flush(), scene.high_watermark("a", 0), scene.connection.channel.is_closed) == ([], 1, False)


@on_every_path
@with_acks
def test_an_invalid_batch_gets_an_error_and_the_connection_stays(scene, acks, records):
    scene.send(with_corrupt_batch(records), acks)
    assert list(map(results, scene.flush())) == [stored_at(1, records) | {("a", 0): (CorruptMessage.code, -1)}]
    assert not scene.connection.channel.is_closed


@on_every_path
def test_an_invalid_batch_without_acks_closes_the_connection(scene, records):
    scene.send(with_corrupt_batch(records), 0)
    assert (scene.flush(), scene.high_watermark("a", 0), scene.connection.channel.is_closed) == ([], 1, True)


@pytest.mark.parametrize("acks", [0, 1, ACKS_ALL])
def test_an_error_of_the_whole_request_closes_the_connection_only_without_acks(scene, acks):
    """The batch is transactional, but the request has no transactional id."""
    scene.send({"a": {0: batch(b"v", producer=(7, 0, 0), is_transactional=True)}}, acks)
    expected = [] if acks == 0 else [{("a", 0): (TransactionalIdAuthorizationFailed.code, -1)}]
    assert list(map(results, scene.flush())) == expected
    assert (scene.high_watermark("a", 0), scene.connection.channel.is_closed) == (1, acks == 0)


@pytest.mark.parametrize("quota", [PRODUCE, REQUEST_TIME])
@pytest.mark.parametrize("acks", [0, 1, ACKS_ALL])
def test_only_a_request_without_acks_is_exempt_from_a_quota_and_only_from_that_of_request_time(scene, acks, quota):
    scene.set_quota(quota, 1 if quota == PRODUCE else 1e-6)
    scene.send({"a": {0: SMALL}}, acks)
    assert [response.throttle_time_ms > 0 for response in scene.flush()] == ([] if acks == 0 else [True])

    scene.send({"a": {0: SMALL}}, acks)  # a throttled connection does not start this request
    scene.flush()
    is_exempt = acks == 0 and quota == REQUEST_TIME
    assert scene.high_watermark("a", 0) == (3 if is_exempt else 2)
