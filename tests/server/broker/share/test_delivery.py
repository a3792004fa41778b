"""Delivery on a manual clock. The seeded comparison with Kafka covers acquisition and validation in more depth."""

import asyncio
import threading
from pathlib import Path

import pytest

from ottla.acls import ANONYMOUS, Acl, Operation, Resource
from ottla.common.records.batch import MAGIC_AT
from ottla.errors import KafkaStorageError
from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration
from ottla.server.broker.runtime.time_slices import SLICE_SECONDS, run_to_completion
from ottla.server.broker.security.quotas import FETCH
from ottla.server.broker.share.log_reader import FIRST_READ_BYTES
from ottla.server.storage.log import timestamp_search
from ottla.server.storage_interface import ReadResult, Ticket
from tests.server.broker.harness import batch
from tests.server.storage.harness import take_bytes
from tests.support.acls import AUTHORIZER
from tests.support.polling import until
from tests.support.share import ACCEPT, GAP, REJECT, RELEASE, RENEW, Queue, error_name, on_manual_clock
from tests.support.transactions import KIP_890, WireProducer, find_coordinators
from tests.support.wire import batches_of


async def waiting_fetch(worker, **values):
    purgatory = worker.queue.broker.running.broker.shares.purgatory
    before, task = len(purgatory), asyncio.create_task(worker.fetch(max_wait_ms=600_000, **values))

    async def is_waiting():
        await worker.queue.progress()
        return len(purgatory) > before

    await until(is_waiting)
    return task


@on_manual_clock()
async def test_only_released_records_return_and_only_the_owner_acknowledges(broker):
    queue = await Queue.create(broker)
    await queue.add(4, 2)
    a, b = await queue.worker("a"), await queue.worker("b")
    assert (await a.fetch(3), await b.fetch(1, strict=True)) == ([(0, 3, 1)], [(4, 4, 1)])

    assert await a.ack((0, 4, ACCEPT)) == "INVALID_RECORD_STATE"
    assert await a.ack((0, 2**63 - 1, ACCEPT)) == "INVALID_REQUEST"
    assert await a.ack((0, 3, ACCEPT, RELEASE, REJECT, GAP)) is None
    assert await queue.progress() == {0: (1, 3)}
    assert await b.fetch() == [(1, 1, 2), (5, 5, 1)]


@on_manual_clock()
async def test_a_record_is_acknowledged_only_once(broker):
    queue = await Queue.create(broker)
    await queue.add(4)
    worker = await queue.worker()
    await worker.fetch()
    assert await worker.ack((1, 1, ACCEPT)) is None
    assert await worker.ack((2, 2, ACCEPT), share_session_epoch=worker.epoch - 1) == "INVALID_SHARE_SESSION_EPOCH"
    assert await worker.ack((1, 1, RELEASE)) == "INVALID_RECORD_STATE"
    assert await worker.ack((2, 2, ACCEPT), (2, 3, RELEASE)) == "INVALID_RECORD_STATE"
    assert await worker.fetch() == []


@on_manual_clock()
async def test_a_fetch_reports_an_acknowledgement_that_it_could_not_apply(broker):
    queue = await Queue.create(broker)
    await queue.add(1, 1)
    a, b = await queue.worker("a"), await queue.worker("b")
    assert (await a.fetch(1), await b.fetch(1)) == ([(0, 0, 1)], [(1, 1, 1)])
    await b.fetch(acknowledgements=[(0, 0, ACCEPT)])
    assert [(row.error_code, error_name(row.acknowledge_error_code)) for row in b.rows] == [(0, "INVALID_RECORD_STATE")]
    assert await queue.progress() == {0: (0, 2)}


@on_manual_clock()
async def test_a_fetch_cannot_acknowledge_as_it_opens_a_session_nor_acquire_as_it_renews(broker):
    queue = await Queue.create(broker)
    await queue.add(1, 1)
    worker = await queue.worker()
    assert await worker.fetch(1) == [(0, 0, 1)]
    assert await worker.fetch(acknowledgements=[(0, 0, RENEW)]) == "INVALID_REQUEST"
    assert await worker.fetch(acknowledgements=[(0, 0, ACCEPT)], share_session_epoch=0) == "INVALID_REQUEST"
    assert await queue.progress() == {0: (0, 2)}
    assert await worker.fetch(acknowledgements=[(0, 0, ACCEPT)]) == [(1, 1, 1)]


@on_manual_clock()
async def test_records_between_released_ones_are_not_delivered_again(broker):
    queue = await Queue.create(broker)
    await queue.add(4)
    worker = await queue.worker()
    await worker.fetch()
    await worker.ack((0, 1, RELEASE, ACCEPT), (3, 3, RELEASE))
    assert await worker.fetch() == [(0, 0, 2), (3, 3, 2)]


@on_manual_clock()
async def test_a_member_that_leaves_releases_only_its_own_records(broker):
    queue = await Queue.create(broker)
    await queue.add(1, 1)
    a, b = await queue.worker("a"), await queue.worker("b")
    assert (await a.fetch(1), await b.fetch(1)) == ([(0, 0, 1)], [(1, 1, 1)])
    await a.close()
    assert await b.fetch() == [(0, 0, 2)]


@on_manual_clock()
async def test_only_the_records_of_the_response_are_acquired(broker):
    """A client takes an acquired offset without a record for a gap, which the broker then archives."""
    queue = await Queue.create(broker)
    await queue.add(1, 1, 1)
    worker = await queue.worker()
    assert [await worker.fetch(max_bytes=1), await worker.fetch()] == [[(0, 0, 1)], [(1, 2, 1)]]
    await worker.ack((0, 2, RELEASE))
    assert [await worker.fetch(max_bytes=1) for _ in range(3)] == [[(offset, offset, 2)] for offset in range(3)]


@on_manual_clock()
async def test_aborted_records_are_skipped_in_every_read_of_a_fetch(broker):
    queue = await Queue.create(broker, {"share.isolation.level": "read_committed"}, name="t")
    await find_coordinators(broker)
    producer, worker = await WireProducer(broker, KIP_890).init(), await queue.worker()
    await broker.append("t", b"first")
    await producer.write(b"aborted")
    await producer.end(False)
    await until(lambda: broker.running.broker.partition("t", 0).offsets().last_stable_offset == 3)
    for _ in range(2):
        await broker.append("t", bytes(FIRST_READ_BYTES))
    runs = await worker.fetch()
    assert {offset for first, last, _ in runs for offset in range(first, last + 1)} - {2} == {0, 3, 4}
    assert [one.base_offset for one in batches_of(worker.rows[0])] == [0, 1, 2, 3, 4]


@on_manual_clock()
async def test_locks_expire_unless_they_are_renewed(broker):
    queue = await Queue.create(broker)
    await queue.add(2)
    a, b = await queue.worker("a"), await queue.worker("b")
    await a.fetch()
    broker.running.advance(20)
    assert await a.ack((1, 1, RENEW)) is None
    fetch = await waiting_fetch(b)
    broker.running.advance(10.01)

    assert await fetch == [(0, 0, 2)]
    assert await a.ack((0, 0, ACCEPT)) == "INVALID_RECORD_STATE"
    await queue.configure({"share.renew.acknowledge.enable": "false"})
    assert await a.ack((1, 1, RENEW)) == "INVALID_RECORD_STATE"
    broker.running.advance(20)
    assert await b.fetch() == [(1, 1, 2)]


@on_manual_clock()
async def test_a_record_that_keeps_failing_is_not_delivered_with_an_earlier_one(broker):
    """If it crashed the worker, the earlier record would lose a delivery too."""
    queue = await Queue.create(broker)
    a, b = await queue.worker("a"), await queue.worker("b")
    await queue.add(1)
    assert await a.fetch() == [(0, 0, 1)]
    await queue.add(1)
    for count in (1, 2, 3):
        assert await b.fetch() == [(1, 1, count)]
        await b.ack((1, 1, RELEASE))
    await a.ack((0, 0, RELEASE))
    assert await a.fetch() == [(0, 0, 2)]


@on_manual_clock()
async def test_a_record_that_crashes_its_workers_reaches_the_limit_alone(broker):
    queue = await Queue.create(broker)
    await queue.add(16)
    worker, accepted, attempts = await queue.worker(), set(), []
    while acquired := await worker.fetch():
        offsets = {offset for first, last, _ in acquired for offset in range(first, last + 1)}
        if 5 in offsets:
            attempts.append(len(offsets))
        else:
            accepted |= offsets
        await worker.ack(*((first, last, RELEASE if 5 in offsets else ACCEPT) for first, last, _ in acquired))

    assert (attempts, accepted) == ([16, 16, 16, 8, 1], set(range(16)) - {5})
    assert await queue.progress() == {0: (16, 0)}


@on_manual_clock({"group.share.max.share.sessions": "2"})
async def test_a_lost_connection_frees_its_records_its_session_and_all_memory(broker):
    queue = await Queue.create(broker)
    await queue.add(1)
    a, b, c = [await queue.worker(name) for name in "abc"]
    await a.fetch()
    abandoned, fetch = await waiting_fetch(a), await waiting_fetch(b)
    assert await c.fetch() == "SHARE_SESSION_LIMIT_REACHED"
    abandoned.cancel()
    await a.peer.close()

    assert (await fetch, await c.fetch()) == ([(0, 0, 2)], [])
    assert (await c.close(), await b.close((0, 0, ACCEPT))) == (None, None)
    shares = broker.running.broker.shares
    assert not (shares._groups or shares._by_connection or shares._by_partition or len(shares.purgatory))


@on_manual_clock()
async def test_an_unfinished_record_limits_the_window(broker):
    queue = await Queue.create(broker, {"share.partition.max.record.locks": 100})
    await queue.add(50, 50, 50)
    a, b = await queue.worker("a"), await queue.worker("b")
    assert await a.fetch() == [(0, 99, 1)]
    assert await a.fetch(acknowledgements=[(1, 99, ACCEPT)]) == []
    fetch = await waiting_fetch(b)
    await a.ack((0, 0, ACCEPT))
    assert await fetch == [(100, 149, 1)]


@on_manual_clock()
async def test_partitions_take_turns_and_share_the_limits(broker):
    queue = await Queue.create(broker, partitions=3)
    worker = await queue.worker()
    fetch = await waiting_fetch(worker, partitions=range(3), min_bytes=200)
    for number in range(3):
        await queue.add(1, partition=number)
    assert await fetch == [(0, 0, 1)] * 3

    served = []
    for number in range(3):
        await queue.add(1, 1, 1, partition=number)
    for limit in ({"max_records": 1}, {"max_bytes": 1}, {"max_bytes": 100}):
        assert await worker.fetch(partitions=(), **limit) == [(1, 1, 1)]
        served += [row.partition_index for row in worker.rows]
    assert sorted(served) == [0, 1, 2]


@pytest.mark.parametrize(
    ("policy", "start"), [("earliest", 0), ("latest", 2), ("by_duration:PT1H", 1), ("by_duration:PT1S", 2)]
)
@on_manual_clock()
async def test_the_start_offset_is_stored_at_the_first_fetch(broker, policy, start):
    queue = await Queue.create(broker, {"share.auto.offset.reset": policy}, start=None)
    for minutes in (90, 30):
        await broker.append("q", b"old", timestamps=[broker.wall_ms() - minutes * 60_000])
    worker = await queue.worker()
    assert await worker.fetch() == "UNKNOWN_TOPIC_OR_PARTITION"
    await queue.join("a")
    await worker.fetch()
    assert await queue.progress() == {0: (start, 2 - start)}


@on_manual_clock()
async def test_a_long_search_for_the_start_offset_ends_although_time_passes(broker, monkeypatch):
    searched, find_timestamp = [], timestamp_search.find_timestamp

    def search_slowly(segment, timestamp_ms, from_offset):
        searched.append(timestamp_ms)
        if len(searched) < 100:
            broker.running.broker.clock.advance(0.001)
        return find_timestamp(segment, timestamp_ms, from_offset)

    monkeypatch.setattr(timestamp_search, "COST_PER_STEP", 1)
    monkeypatch.setattr(timestamp_search, "find_timestamp", search_slowly)
    queue = await Queue.create(broker, {"share.auto.offset.reset": "by_duration:PT1H"}, start=None)
    for minutes in (90, 90, 90, 30):
        await broker.append("q", b"old", timestamps=[broker.wall_ms() - minutes * 60_000])
    await queue.join("a")
    worker = await queue.worker()
    assert await worker.fetch(max_wait_ms=600_000) == [(3, 3, 1)]
    assert len(searched) == 4


@on_manual_clock()
async def test_read_committed_waits_for_transactions_and_skips_aborted_ones(broker):
    queue = await Queue.create(broker, {"share.isolation.level": "read_committed"}, name="t")
    await find_coordinators(broker)
    producer, worker = await WireProducer(broker, KIP_890).init(), await queue.worker()
    for commit, expected in ((False, (2, 2, 1)), (True, (3, 3, 1))):
        await producer.write(b"x")
        await producer.write(b"y")
        fetch = await waiting_fetch(worker, max_records=1)
        await producer.end(commit)
        assert await fetch == [expected]
    await worker.ack((2, 3, GAP, ACCEPT))
    assert await queue.progress() == {0: (4, 2)}


@on_manual_clock({"ottla.flush.policy": "os"})
async def test_a_waiting_fetch_is_woken_in_the_next_time_slice_if_this_one_is_used_up(broker):
    queue, core = await Queue.create(broker), broker.running.broker
    worker = await queue.worker()
    await queue.add(1)
    assert await worker.fetch() == [(0, 0, 1)]
    fetch = await waiting_fetch(worker)
    core.time_slices.is_over()  # starts a slice
    core.clock.advance(2 * SLICE_SECONDS)
    assert core.append(core.partition("q", 0), batch(b"job")).is_durable
    assert len(core.shares.purgatory) == 1
    assert await fetch == [(1, 1, 1)]


@on_manual_clock()
async def test_an_unreadable_batch_gets_an_error_and_its_records_are_not_skipped(broker):
    queue = await Queue.create(broker)
    await queue.add(1, 1)
    (segment,) = Path(broker.running.directory, "q-0").glob("*.log")
    with segment.open("r+b") as file:
        file.seek(MAGIC_AT)
        file.write(b"\x09")
    assert await (await queue.worker()).fetch() == "CORRUPT_MESSAGE"
    assert await queue.progress() == {0: (0, 2)}


class ColdSpan:
    """Bytes that never stay in the page cache."""

    is_resident = False

    def __init__(self, data):
        self.data, self.size_bytes = data, len(data)
        self.readers, self.releases = [], 0

    def read(self):
        self.readers.append(threading.current_thread())
        return self.data

    def release(self):
        self.releases += 1


class ColdLog:
    """Stands in for the log of `q-0`. Its next reads wait for the tickets in `loads`, and the others are cold."""

    def __init__(self, broker):
        partition = broker.running.broker.partition("q", 0)
        self._log, partition._log = partition._log, self
        self.loads, self.spans = [], []

    def __getattr__(self, name):
        return getattr(self._log, name)

    def read(self, partition, offset, limit):
        if self.loads:
            return ReadResult((), 0, pending=self.loads.pop(0))
        self.spans.append(span := ColdSpan(take_bytes(self._log.read(partition, offset, limit))))
        return ReadResult([span], span.size_bytes)


@on_manual_clock()
async def test_a_cold_record_is_loaded_by_a_thread_and_then_delivered_even_if_it_is_cold_again(broker):
    queue = await Queue.create(broker)
    await queue.add(2)
    log, worker = ColdLog(broker), await queue.worker()
    assert await worker.fetch(max_wait_ms=600_000) == [(0, 1, 1)]
    loaded, delivered = log.spans[:2]
    assert loaded.readers[0] is not threading.current_thread()
    assert (loaded.releases, delivered.releases) == (1, 1)


@on_manual_clock()
async def test_a_failed_load_is_reported_once_and_uses_up_no_delivery(broker):
    queue = await Queue.create(broker)
    await queue.add(2)
    load = Ticket(broker.running.broker.offload, -1, -1, -1, -1, is_durable=False)
    load.settle(KafkaStorageError("the object store is unreachable"))
    ColdLog(broker).loads.append(load)
    worker = await queue.worker()
    assert await worker.fetch(max_wait_ms=600_000) == "KAFKA_STORAGE_ERROR"
    assert await worker.fetch(max_wait_ms=600_000) == [(0, 1, 1)]


@on_manual_clock()
async def test_deleted_records_and_topics(broker):
    queue = await Queue.create(broker)
    await queue.add(2, 4)
    worker = await queue.worker()
    await worker.fetch(1)
    await broker.delete_records("q", 3)
    assert await worker.fetch() == [(3, 5, 1)]
    assert await worker.ack((0, 1, RELEASE)) is None

    fetch = await waiting_fetch(worker)
    await queue.call("DELETE_TOPICS", topics=[{"name": "q"}], timeout_ms=5000)
    assert (await fetch, await worker.fetch()) == ("UNKNOWN_TOPIC_OR_PARTITION", "UNKNOWN_TOPIC_ID")
    assert not broker.running.broker.coordinators.share_state.shards.get(0)._entries
    assert not broker.running.broker.groups.find("q").partitions.topic_ids


@on_manual_clock()
async def test_a_session_cannot_collect_unknown_partitions(broker):
    worker = await (await Queue.create(broker)).worker()
    assert await worker.fetch(partitions=range(1, 1100)) == "UNKNOWN_TOPIC_OR_PARTITION"
    assert await worker.fetch() == "SHARE_SESSION_NOT_FOUND"


@on_manual_clock(AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"})
async def test_a_revoked_permission_applies_to_a_waiting_fetch(broker):
    queue = await Queue.create(broker)
    worker = await queue.worker()
    fetch = await waiting_fetch(worker)
    run_to_completion(
        broker.running.broker.administration.create_acls([Acl(ANONYMOUS, Operation.WRITE, Resource.TOPIC, "q")])
    )
    await queue.add(1)
    assert await fetch == await worker.ack((0, 0, ACCEPT)) == "TOPIC_AUTHORIZATION_FAILED"


@on_manual_clock()
async def test_delivered_bytes_count_against_the_fetch_quota(broker):
    queue = await Queue.create(broker)
    await broker.append("q", bytes(50_000))
    run_to_completion(
        broker.running.broker.administration.alter_client_quotas([QuotaAlteration({"user": None}, [(FETCH, 1000)])])
    )
    topics = [{"topic_id": queue.topic_id, "partitions": [{}]}]
    response = await queue.call("SHARE_FETCH", member_id="a", max_records=1, topics=topics)
    assert response.responses[0].partitions[0].acquired_records
    assert response.throttle_time_ms > 30_000


@pytest.mark.parametrize("copies", [True, False])
@on_manual_clock({"errors.deadletterqueue.auto.create.topics.enable": "true"})
async def test_dead_letters(broker, copies):
    settings = {"errors.deadletterqueue.topic.name": "dlq.q", "errors.deadletterqueue.copy.record.enable": copies}
    queue = await Queue.create(broker, settings | {"share.delivery.count.limit": 2})
    await broker.append("q", b"rejected", b"gap", b"exhausted")
    worker = await queue.worker()
    await worker.fetch()
    await worker.fetch(acknowledgements=[(0, 2, REJECT, GAP, RELEASE)])
    await worker.close()
    await queue.finished()

    letters = [record for batch in batches_of(await broker.fetch("dlq.q", 0)) for record in batch.records()]
    assert [record.value for record in letters] == ([b"rejected", b"exhausted"] if copies else [None, None])
    assert [dict(record.headers)["__dlq.errors.delivery.count"] for record in letters] == [b"1", b"2"]


@pytest.mark.parametrize(("name", "is_enabled", "remedy"), [("dlq.q", "false", "dlq.other"), ("payments", "true", "")])
@on_manual_clock()
async def test_a_record_waits_until_a_topic_allows_its_dead_letter_or_the_group_needs_none(
    broker, name, is_enabled, remedy
):
    await broker.create(name, configs={"errors.deadletterqueue.group.enable": is_enabled})
    await broker.create("dlq.other", configs={"errors.deadletterqueue.group.enable": "true"})
    queue = await Queue.create(broker, {"errors.deadletterqueue.topic.name": name})
    await queue.add(1)
    worker = await queue.worker()
    await worker.fetch()
    await worker.ack((0, 0, REJECT))
    health = broker.running.server.broker.health
    await until(health.problems)
    assert [problem.kind for problem in health.problems()] == ["dead-letters"]

    await queue.configure({"errors.deadletterqueue.topic.name": remedy})
    broker.running.advance(2)
    await queue.finished()
    assert (len(await broker.read_all("dlq.other")), await broker.read_all(name)) == (bool(remedy), [])
    assert not health.problems()
