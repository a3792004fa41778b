"""Fetch reads only the partitions that changed, misses no change, waits for pending reads and encodes as declared."""

import random
from collections import Counter
from contextlib import suppress

import pytest

from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.messages import fetch as messages
from ottla.errors import FencedLeaderEpoch, KafkaStorageError, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.partition import NO_OFFSETS, PartitionRead
from ottla.server.dialects.kafka.handlers import fetch
from ottla.server.dialects.kafka.handlers.fetch_encoding import TopicsEncoder, fetched_partitions
from ottla.server.dialects.kafka.responses import DeferredResponse
from ottla.server.storage_interface import AbortedTransaction, EpochEndOffset, LogOffsets, Pending, ReadResult, Ticket
from tests.server.broker.harness import batch
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.server.storage.harness import ManualOffload
from tests.support.wire import batches_of, fetch_request


class ObservedLog:
    """A record log that counts accesses, and whose reads are pending for the partitions in `loading`."""

    def __init__(self, log):
        self.log = log
        self.accesses = Counter()
        self.loading = {}

    def __getattr__(self, name):
        return getattr(self.log, name)

    def offsets(self, partition):
        self.accesses[partition.partition] += 1
        return self.log.offsets(partition)

    def read(self, partition, offset, limit):
        if partition.partition in self.loading:
            return ReadResult((), 0, pending=self.loading[partition.partition])
        return self.log.read(partition, offset, limit)

    def begin_load(self, number):
        self.loading[number] = Ticket(ManualOffload(), -1, -1, -1, -1, False)


class Consumer:
    """Fetches topic `t` through the handler."""

    def __init__(self, directory, partitions=3):
        self.harness = HandlerHarness(directory)
        self.broker = self.harness.broker
        self.harness.controller.create_topics([TopicSpec("t", partitions, 1)])
        self.log = ObservedLog(self.broker.partition("t", 0)._log)
        for partition in self.broker.find_topic("t").partitions:
            partition._log = self.log
        self.everything = dict.fromkeys(range(partitions), 0)
        self.session_id = 0
        self.epoch = -1

    def open_session(self):
        self.epoch = 0
        self.result(self.send(self.everything))
        self.log.accesses.clear()
        return self

    def append(self, number):
        self.broker.append(self.broker.partition("t", number), batch(b"one"))

    def send(self, offsets, forget=(), **fields):
        request = fetch_request({"t": offsets})
        request.session_id, request.session_epoch, request.min_bytes = self.session_id, self.epoch, 1
        request.forgotten_topics_data = [messages.ForgottenTopic(topic="t", partitions=list(forget))]
        for name, value in fields.items():
            setattr(request, name, value)
        self.epoch += self.epoch >= 0
        return self.harness.begin(fetch.handle(request, self.harness.context(12)))

    def result(self, response):
        if isinstance(response, DeferredResponse):
            assert response.is_complete
            response = response.response or self.harness.begin(response.take_steps())
        response = decode(messages.FetchResponse, 12, encode(response, 12))
        assert response.error_code == 0
        self.session_id = response.session_id
        return {row.partition_index: row for topic in response.responses for row in topic.partitions}

    def is_watching(self):
        return any(watch.entries for watch in self.broker.fetches._watches.by_partition.values())


@pytest.mark.parametrize("partitions", [3, 260])
def test_a_session_reads_only_the_partition_that_changed(tmp_path, partitions):
    consumer = Consumer(tmp_path, partitions).open_session()

    waiting = consumer.send({}, max_wait_ms=500)
    consumer.append(2)

    assert list(consumer.result(waiting)) == [2]
    assert consumer.log.accesses == {2: 1}
    assert list(consumer.result(consumer.send({}))) == [2], "records are sent again until the fetch offset moves"
    assert consumer.result(consumer.send({2: 1})) == {}


def test_a_long_request_gets_a_row_for_each_of_its_partitions(tmp_path):
    consumer = Consumer(tmp_path, fetch.PARTITIONS_PER_STEP + 1)
    consumer.append(fetch.PARTITIONS_PER_STEP)
    context = consumer.harness.context(12)
    context.is_long = True

    rows = consumer.result(consumer.harness.begin(fetch.handle(fetch_request({"t": consumer.everything}), context)))

    assert [len(batches_of(row)) for row in rows.values()] == [0] * fetch.PARTITIONS_PER_STEP + [1]


def test_a_sessionless_fetch_does_not_read_idle_partitions_again_after_its_wait(tmp_path):
    consumer = Consumer(tmp_path)

    waiting = consumer.send(consumer.everything, max_wait_ms=500)
    consumer.append(1)

    assert [len(batches_of(row)) for row in consumer.result(waiting).values()] == [0, 1, 0]
    assert consumer.log.accesses == {0: 1, 1: 2, 2: 1}
    assert [row.high_watermark for row in consumer.result(consumer.send({0: 0, 1: 0})).values()] == [0, 1]
    assert consumer.log.accesses[0] == 1, "nor does the next request"
    assert consumer.result(consumer.send({0: 0}, isolation_level=1))[0].aborted_transactions == []
    assert consumer.result(consumer.send({0: 1}))[0].error_code != 0
    assert not consumer.is_watching()


def test_cancelled_fetches_and_closed_sessions_stop_watching(tmp_path):
    consumer = Consumer(tmp_path)
    consumer.send(consumer.everything, max_wait_ms=500).cancel()
    assert not consumer.is_watching()

    assert consumer.open_session().is_watching()
    consumer.send({}, session_epoch=-1)
    assert not consumer.is_watching()


def test_a_waiting_fetch_is_still_woken_after_its_session_is_closed(tmp_path):
    consumer = Consumer(tmp_path).open_session()
    waiting = consumer.send({}, max_wait_ms=500)

    consumer.send({}, session_epoch=-1)
    consumer.append(0)

    assert list(consumer.result(waiting)) == [0]
    assert not consumer.is_watching()


def test_a_session_reports_every_partition_of_a_deleted_topic_and_follows_its_successor(tmp_path):
    consumer = Consumer(tmp_path).open_session()
    waiting = consumer.send({}, max_wait_ms=500)

    consumer.harness.controller.delete_topics([TopicReference("t")])
    assert [row.error_code for row in consumer.result(waiting).values()] == [UnknownTopicOrPartition.code] * 3

    consumer.harness.controller.create_topics([TopicSpec("t", 3, 1)])
    waiting = consumer.send({}, max_wait_ms=500)
    consumer.append(1)
    assert [row.high_watermark for row in consumer.result(waiting).values()] == [0, 1, 0]


def test_a_new_deny_version_rechecks_idle_partitions(tmp_path):
    consumer = Consumer(tmp_path).open_session()
    session = consumer.broker.fetch_sessions.resume(consumer.session_id, 1, {}).session
    plan = FetchPlan([], 500, 1, 1000, tracker=session.tracker)
    plan.deny, plan.deny_version = (lambda _: TopicAuthorizationFailed()), "revoked"

    assert [type(read.error) for read in consumer.broker.fetches.fetch(plan, None)] == [TopicAuthorizationFailed] * 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_session_stays_in_step_with_the_logs(tmp_path, seed):
    draw = random.Random(seed)
    consumer = Consumer(tmp_path, 5).open_session()
    positions, known, moved = dict(consumer.everything), dict.fromkeys(range(5), (0, 0)), {}

    def change():
        for number in draw.choices(range(5), k=draw.randrange(2)):
            if draw.random() < 0.8:
                consumer.append(number)
            else:
                with suppress(Pending):
                    consumer.broker.delete_records("t", number, positions[number])

    for _ in range(200):
        change()
        toggled, forget = draw.randrange(1, 20), []
        if toggled in known:
            forget = [toggled]
            del known[toggled]
        elif toggled in positions:
            moved[toggled], known[toggled] = positions[toggled], None
        limits = {"min_bytes": draw.choice([1, 150]), "max_bytes": draw.choice([1, 10_000])}
        response = consumer.send(moved, forget, max_wait_ms=500, isolation_level=int(draw.random() < 0.1), **limits)
        for step in (change, change, lambda: consumer.harness.advance(1)):
            if isinstance(response, DeferredResponse) and not response.is_complete:
                step()
        is_behind = any(consumer.broker.partition("t", n).offsets().high_watermark > positions[n] for n in known)
        moved = {}
        for number, row in consumer.result(response).items():
            assert number in known
            known[number] = (row.log_start_offset, row.high_watermark)
            if count := len(batches_of(row)):
                moved[number] = positions[number] = positions[number] + count
        assert bool(moved) == is_behind
        for number, bounds in known.items():
            offsets = consumer.broker.partition("t", number).offsets()
            assert bounds == (offsets.log_start_offset, offsets.high_watermark)


@pytest.fixture(params=["sessionless", "session"])
def loading(request, tmp_path):
    """A consumer whose partition 0 has a record that is still being loaded."""
    consumer = Consumer(tmp_path)
    if request.param == "session":
        consumer.open_session()
    consumer.append(0)
    consumer.log.begin_load(0)
    return consumer


def test_a_pending_read_is_repeated_when_its_data_is_loaded(loading):
    waiting = loading.send({0: 0}, max_wait_ms=500)
    first = loading.log.loading[0]
    loading.log.begin_load(0)  # an index first, then the block
    first.settle()
    assert not waiting.is_complete

    loading.log.loading.pop(0).settle()

    assert len(batches_of(loading.result(waiting)[0])) == 1


def test_a_pending_read_does_not_delay_other_partitions(loading):
    loading.append(1)

    rows = loading.result(loading.send({0: 0, 1: 0}, max_wait_ms=500))

    assert [(row.error_code, len(batches_of(row))) for row in rows.values()] == [(0, 0), (0, 1)]


def test_a_load_outlives_the_fetch_that_started_it(loading):
    expired = loading.send({0: 0}, max_wait_ms=500)
    loading.harness.advance(1)
    assert not batches_of(loading.result(expired)[0])

    waiting = loading.send({} if loading.session_id else {0: 0}, max_wait_ms=500)
    loading.log.loading.pop(0).settle()

    assert batches_of(loading.result(waiting)[0])


def test_a_failed_load_is_reported_once(loading):
    waiting = loading.send({0: 0}, max_wait_ms=500)

    loading.log.loading.pop(0).settle(KafkaStorageError("the object is missing"))

    assert loading.result(waiting)[0].error_code == KafkaStorageError.code
    assert batches_of(loading.result(loading.send({} if loading.session_id else {0: 0}))[0])


@pytest.mark.parametrize("version", range(4, 19))
def test_responses_are_encoded_as_declared(version):
    offsets = {"log_start_offset": 1, "high_watermark": 9, "last_stable_offset": 7}
    records, idle, diverged = (PartitionRead(LogOffsets(**offsets, log_end_offset=9)) for _ in range(3))
    records.spans, records.size_bytes = [b"a" * 200, b"b"], 201
    records.aborted_transactions = [AbortedTransaction(5, 6)]
    idle.aborted_transactions = ()
    fenced = PartitionRead(NO_OFFSETS, FencedLeaderEpoch())
    fenced.leader_id, fenced.leader_epoch = 2, 3
    aborted = [messages.AbortedTransaction(producer_id=5, first_offset=6)]
    empty = {"records": b"", "aborted_transactions": None}
    rows = [
        messages.PartitionData(partition_index=0, records=records.spans, aborted_transactions=aborted, **offsets),
        messages.PartitionData(partition_index=1, records=b"", aborted_transactions=[], **offsets),
        messages.PartitionData(partition_index=2, **empty, **offsets),
        messages.PartitionData(partition_index=3, error_code=FencedLeaderEpoch.code, high_watermark=-1, **empty),
    ]
    if version >= 12:
        diverged.diverging_epoch = EpochEndOffset(4, 8)
        rows[2].diverging_epoch = messages.EpochEndOffset(epoch=4, end_offset=8)
    if version >= 16:
        rows[3].current_leader = messages.LeaderIdAndEpoch(leader_id=2, leader_epoch=3)
    declared = [
        messages.FetchableTopicResponse(topic=name, topic_id=name.encode() * 16, partitions=partitions)
        for name, partitions in [("a", rows[:2]), ("b", rows[2:3]), ("a", rows[3:])]
    ]
    entries = [FetchEntry(name, name.encode() * 16, number, 0, 0) for number, name in enumerate("aaba")]
    encoder = TopicsEncoder(entries, [records, idle, diverged, fenced], version)
    assert encoder.write(1)

    response = messages.FetchResponse(responses=encoder.finish())

    assert encode(response, version) == encode(messages.FetchResponse(responses=declared), version)
    assert [read.size_bytes for _, read in fetched_partitions(response)] == [201, 0, 0, 0]
