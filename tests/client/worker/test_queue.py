"""`ShareConsumer.process`: an outage uses up no attempt, a bad job costs only itself, and a deployment repeats none."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest
from prometheus_client import CollectorRegistry

from ottla.client import (
    Admin,
    Batched,
    ClusterSettings,
    ConsumerCollector,
    DeadLetters,
    Producer,
    ProducerSettings,
    Retry,
    sync,
)
from ottla.client.admin import ConfigResource, ResourceType
from ottla.client.admin.share_groups import ShareGroups, ShareOffset
from ottla.client.errors import BlockedByTransaction, NotAssigned
from ottla.client.registry.errors import RegistryUnavailable
from ottla.client.worker.queue.source import WAITING_JOBS
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest
from ottla.errors import CorruptMessage, OffsetNotAvailable, RequestTimedOut, UnsupportedVersion
from tests.client.worker.processing import FOREVER, T0, Handler, dead_letters, member
from tests.client.worker.queues import (
    POLICY,
    BadJob,
    FromRegistry,
    Jobs,
    cut_off,
    lag,
    prepare,
    use_up,
    work,
    worker,
    working,
)
from tests.simulation.applications.network import PLAIN_ADDRESS, Socket
from tests.simulation.applications.scripted import staged


@pytest.fixture(autouse=True)
def rare_checks(monkeypatch):
    """Each simulated fetch costs real time."""
    monkeypatch.setattr("ottla.client.share.session.BUSY_WAIT_MS", 400)


@staged
async def test_each_job_runs_once_and_acknowledgements_join_fetches(script):
    async def handle(job):
        finished.append(job.offset)

    await prepare(script, 64)
    finished, requests = [], Counter()
    script.on_request = lambda request: requests.update([type(request)])
    await work(handle, concurrency=16)
    assert (finished, await lag(), script.warnings) == ([*range(64)], 0, [])
    assert (requests[ShareFetchRequest] <= 8, requests[ShareAcknowledgeRequest]) == (True, 1)  # the one that closes


@staged
async def test_a_busy_worker_keeps_no_job_from_an_idle_one_and_keeps_its_locks(script):
    await prepare(script, 5)
    slow, quick = Jobs(default=55), Jobs()
    async with working(slow, concurrency=2):
        await work(quick)
        assert (slow.finished, quick.finished) == ([0, 1], [2, 3, 4])  # `until_end` has waited for the other worker
    assert (slow.deliveries + quick.deliveries, script.warnings) == ([1] * 5, [])


@staged
async def test_an_outage_uses_up_no_delivery_attempt_and_only_some_jobs_wait(script):
    count = WAITING_JOBS + 20
    await prepare(script, count)
    handler = Jobs(errors=dict.fromkeys(range(count), ConnectionError()), default=0)
    async with working(handler, concurrency=4, on_error=POLICY) as consumer:
        await asyncio.sleep(45)
        status = consumer.status()
        assert (list(status.problems), status.partitions[T0].pending_records) == (["handler"], WAITING_JOBS + 4)
        assert sum("no job is acquired while this worker holds 104" in one for one in script.warnings) == 1
        handler.errors.clear()
        await asyncio.sleep(40)
        assert consumer.status().is_healthy
    assert (sorted(handler.finished), set(handler.deliveries), await lag()) == ([*range(count)], {1}, 0)


@pytest.mark.parametrize("is_batched", [False, True])
@staged
async def test_a_bad_or_undecodable_job_becomes_a_letter_that_a_consumer_replays(script, is_batched):
    async def handle_all(records):
        if any(record.offset == 1 for record in records):
            raise BadJob
        handler.finished += [record.offset for record in records]

    await prepare(script, 5)
    handler, consumer = Jobs(errors={1: BadJob()}), worker(value_deserializer=lambda data: 1 / (int(data) - 3))
    await work(Batched(handle_all) if is_batched else handler, consumer, on_error=POLICY)
    origins = [dict(letter.headers)["ottla.dead.origin"] for letter in await dead_letters()]
    assert (handler.finished, origins, await lag()) == ([0, 2, 4], [b"t-0@1", b"t-0@3"], 0)
    assert consumer.status().dead_letters == 2
    async with member() as replayer:
        assert await replayer.replay(Handler(), POLICY) == (2, 0)


@staged
async def test_a_job_is_not_accepted_while_its_letter_cannot_be_stored(script):
    await prepare(script, 2)
    handler = Jobs(errors={0: BadJob()})
    async with working(handler, on_error=DeadLetters("missing.dead", bad=BadJob)):  # its timestamps are refused
        await asyncio.sleep(20)
    assert (handler.finished, await lag()) == ([1], 1)


@staged
async def test_without_on_error_the_job_is_released_and_the_error_raised(script):
    await prepare(script, 3)
    again = Jobs()
    async with worker() as consumer:
        await consumer.subscribe("t")
        with pytest.raises(BadJob):
            await consumer.process(Jobs(errors={1: BadJob()}))
        assert consumer.status().problems == {"stopped": "`process` has ended with BadJob"}
        began = script.loop.now
        await consumer.process(again, until_end=True)
    assert (again.finished, again.deliveries, script.loop.now - began < 10) == ([1, 2], [2, 1], True)


@staged
async def test_a_stop_accepts_the_running_jobs_and_releases_the_waiting_ones(script):
    await prepare(script, 5)
    first, second = Jobs(seconds={0: 0}, errors={0: OSError()}, default=10), Jobs()
    async with working(first, concurrency=2, on_error=lambda _: Retry(FOREVER)):
        await asyncio.sleep(1)
    await work(second)
    assert (first.finished, second.finished, second.deliveries) == ([1, 2], [0, 3, 4], [2, 1, 1])
    assert script.warnings == []


@staged
async def test_a_job_that_outlasts_the_stop_is_cancelled_and_released(script):
    await prepare(script, 1)
    handler = Jobs(default=FOREVER)
    async with working(handler, drain_timeout_ms=2000):
        pass
    assert (handler.cancelled, await lag(), "abandoned 1 handlers" in script.warnings[0]) == ([0], 1, True)


@staged
async def test_a_handler_may_close_the_consumer_or_acknowledge_its_job_itself(script):
    async def handle(record):
        if record.offset == 0:
            await consumer.reject(record)
        else:
            await consumer.close()
            await consumer.renew(record)

    await prepare(script, 3)
    consumer = worker()
    await work(handle, consumer)
    assert (await lag(), script.warnings) == (1, [])
    await consumer.process(handle)


@pytest.mark.parametrize("concurrency", [1, 2], ids=["delivered after its end", "delivered while it runs"])
@staged
async def test_a_job_whose_lock_is_lost_is_reported_and_its_next_delivery_is_accepted(script, concurrency):
    await prepare(script, 1)
    handler = Jobs(default=20)
    async with working(handler, concurrency=concurrency):
        cut_off(script)
        await asyncio.sleep(3)
        assert sum("lost the lock of offset 0 of t-0" in warning for warning in script.warnings) == 1
        await asyncio.sleep(30)
        assert (handler.deliveries, await lag()) == ([1], 0)


@staged
async def test_a_job_whose_acceptance_is_lost_does_not_run_again(script):
    def lose_once(socket, api_key):
        if not handler.finished or api_key not in (ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE):
            return False
        script.stage.network.is_silent = lambda *_: False
        script.loop.call_soon(socket.broker_end.abort)
        return True

    await prepare(script, 1)
    handler = Jobs()
    script.stage.network.is_silent = lose_once
    await work(handler)
    assert (handler.deliveries, "cannot accept" in script.warnings[0]) == ([1], True)


@staged
async def test_a_stop_accepts_the_next_delivery_of_a_job_that_it_waits_for(script):
    await prepare(script, 1)
    async with working(handler := Jobs(default=20), concurrency=2):
        cut_off(script)
        await asyncio.sleep(3)
    assert (handler.finished, await lag()) == ([0], 0)


@pytest.mark.parametrize("ending", ["fails", "releases"])
@staged
async def test_the_next_delivery_of_a_job_runs_after_a_first_that_has_not_finished_it(script, ending):
    async def handle(job):
        events.append(("start", job.delivery_count))
        if job.delivery_count == 1:
            await consumer.release(job) if ending == "releases" else cut_off(script)
            await asyncio.sleep(5)
        events.append(("end", job.delivery_count))
        return Retry(0) if (ending, job.delivery_count) == ("fails", 1) else None

    await prepare(script, 1)
    consumer, events = worker(), []
    await work(handle, consumer, concurrency=2)
    assert events == [("start", 1), ("end", 1), ("start", 2), ("end", 2)]


@staged
async def test_a_job_is_not_retried_after_its_lock_is_lost(script):
    await prepare(script, 1)
    first, second = Jobs(errors={0: OSError()}), Jobs(default=20)
    async with working(first, on_error=lambda _: Retry(10_000)) as consumer:
        await consumer.subscribe("other")
        await asyncio.sleep(2)
        cut_off(script)
        await work(second)
    assert (first.deliveries, second.deliveries) == ([1], [2])


@staged
async def test_an_outage_of_the_registry_uses_up_no_delivery_attempt(script):
    await prepare(script, 2)
    handler, back_at = Jobs(), script.loop.now + 400
    async with working(handler, worker(value_deserializer=FromRegistry(back_at))) as consumer:
        await asyncio.sleep(60)
        assert list(consumer.status().problems) == ["registry"]
        await asyncio.sleep(350)
    assert (handler.finished, handler.deliveries) == ([0, 1], [1, 1])


@staged
async def test_an_outage_of_the_registry_ends_a_run_until_the_end_and_accepts_no_job(script):
    await prepare(script, 2)
    with pytest.raises(RegistryUnavailable):
        async with asyncio.timeout(600):
            await work(Jobs(), worker(value_deserializer=FromRegistry(FOREVER**2)))
    await work(handler := Jobs())
    assert handler.finished == [0, 1]


@staged
async def test_a_job_that_is_corrupted_on_its_way_is_raised_and_released(script):
    def corrupt(socket, data):
        respond(socket, data.replace(b"intact", b"broken"))

    await prepare(script, 0)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("t", b"intact")
    respond = Socket.on_response
    async with worker() as consumer:
        await consumer.subscribe("t")
        with patch.object(Socket, "on_response", corrupt), pytest.raises(CorruptMessage, match="t-0"):
            await consumer.next_record(20_000)
        job = await consumer.next_record(5000)  # long before its lock would expire
        assert (job.value, job.delivery_count) == (b"intact", 2)


@pytest.mark.parametrize(("count", "start"), [(0, "earliest"), (3, "latest")])
@staged
async def test_until_end_returns_if_no_job_is_waiting(script, count, start):
    await prepare(script, count, start=start)
    handler = Jobs()
    await work(handler)
    assert handler.started == []


@staged
async def test_until_end_gives_a_new_group_its_place_in_an_empty_topic(script):
    await prepare(script, 0, start="latest")
    await work(handler := Jobs())
    await script.append("t", 2)
    await work(handler)
    assert handler.finished == [0, 1]


@pytest.fixture
def no_stored_offsets(monkeypatch):
    """Kafka has none before the first acknowledgement."""

    async def offsets(*_):
        return {T0: ShareOffset(None, None)}

    monkeypatch.setattr(ShareGroups, "offsets", offsets)


@pytest.mark.usefixtures("no_stored_offsets")
@pytest.mark.parametrize(("start", "finished"), [("latest", []), ("earliest", [0])])
@staged
async def test_until_end_asks_the_leader_if_no_start_offset_is_stored(script, start, finished):
    await prepare(script, 1, start=start)
    async with working(other := Jobs(default=6)), asyncio.timeout(15):
        await work(Jobs())
        assert (other.finished, script.warnings) == (finished, [])


@pytest.mark.usefixtures("no_stored_offsets")
@pytest.mark.parametrize("is_created_again", [False, True])
@staged
async def test_until_end_does_not_wait_for_a_deleted_topic(script, is_created_again):
    async def delete_topic(_):
        async with Admin(PLAIN_ADDRESS) as admin:
            await admin.delete_topic("t")
            if is_created_again:
                await admin.create_topic("t", partitions=1)
        await asyncio.sleep(6)  # a heartbeat ends the assignment

    await prepare(script, 3)
    async with asyncio.timeout(20):
        await work(delete_topic)
    assert "topic t was deleted, so `until_end` no longer waits for its jobs" in script.warnings


@asynccontextmanager
async def open_transaction(script):
    settings = ProducerSettings(transactional_id="s", transaction_timeout_ms=600_000)
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await producer.begin_transaction()
        await producer.send("t", b"in a transaction")
        yield producer


def impatient_worker():
    return worker(cluster=ClusterSettings(api_timeout_ms=10_000))


@pytest.mark.parametrize("earlier", [0, 1])
@staged
async def test_until_end_raises_at_a_lasting_transaction_once_the_jobs_before_it_are_done(script, earlier):
    async def keep_appending():
        while True:
            await script.append("t", 1)
            await asyncio.sleep(0.5)

    await prepare(script, earlier)
    handler = Jobs(default=50)
    async with open_transaction(script), asyncio.timeout(90):
        appending = asyncio.create_task(keep_appending())
        with pytest.raises(BlockedByTransaction, match=f"t-0 has an open transaction at offset {earlier}"):
            await work(handler, impatient_worker())
        appending.cancel()
    assert handler.finished == list(range(earlier))


@staged
async def test_until_end_runs_the_jobs_of_a_transaction_that_ends_in_time(script):
    await prepare(script, 1)
    async with open_transaction(script) as producer:
        running = asyncio.create_task(work(handler := Jobs(), impatient_worker()))
        await asyncio.sleep(9)
        await producer.commit_transaction()
        await running
    assert handler.finished == [0, 1]


@staged
async def test_until_end_waits_for_another_worker_that_runs_an_uncommitted_job(script):
    await prepare(script, 0)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({ConfigResource.group("g"): {"share.isolation.level": "read_uncommitted"}})
    async with open_transaction(script), working(other := Jobs(default=25)):
        await work(Jobs(), impatient_worker())
        assert (other.finished, script.warnings) == ([0], [])


@staged
async def test_until_end_raises_if_a_partition_keeps_failing(script, monkeypatch):
    """Kafka does this while no record is recent enough for the group's `by_duration`."""

    def fail(*_):
        raise OffsetNotAvailable

    monkeypatch.setattr("ottla.server.broker.share.share_partition.SharePartition._find_reset_offset", fail)
    await prepare(script, 1)
    with pytest.raises(RequestTimedOut, match="cannot fetch from broker"):
        async with asyncio.timeout(30):
            await work(Jobs(), worker(cluster=ClusterSettings(api_timeout_ms=5000)))


@staged
async def test_a_lost_lock_is_reported_with_the_error_of_its_renewal(script):
    await prepare(script, 1)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs(
            {ConfigResource(ResourceType.GROUP, "g"): {"share.renew.acknowledge.enable": "false"}}
        )
    async with working(Jobs(default=35)):
        await asyncio.sleep(32)
    assert "could not be renewed: the group's share.renew.acknowledge.enable is false" in script.warnings[0]


@pytest.mark.ottla(kafka_version="4.1")
def test_a_broker_that_cannot_renew_locks_is_refused(ottla_broker):
    ottla_broker.create_topic("t")
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        with pytest.raises(UnsupportedVersion, match=r"cannot renew locks; `process` needs Kafka 4\.2"):
            consumer.process(print, until_end=True)
    assert not ottla_broker.requests("ShareFetch")


@staged
async def test_the_collector_shows_an_outage_of_the_broker_until_it_ends(script):
    await prepare(script, 1)
    registry = CollectorRegistry()
    async with working(Jobs(default=5), concurrency=2) as consumer:
        registry.register(ConsumerCollector(consumer))
        assert registry.get_sample_value("consumer_pending_records", {"topic": "t", "partition": "0"}) == 1
        await asyncio.sleep(6)
        assert (registry.get_sample_value("consumer_healthy"), consumer.status().seconds_since_commit < 3) == (1, True)
        await script.world.machine.stop()
        await asyncio.sleep(20)
        assert set(consumer.status().problems) == {"membership", "fetch"}
        await script.world.machine.start()
        await asyncio.sleep(20)
        assert registry.get_sample_value("consumer_healthy") == 1


@staged
async def test_process_needs_a_subscription_and_the_consumer_to_itself(script):
    await prepare(script, 0)
    async with worker() as consumer:
        with pytest.raises(NotAssigned):
            await consumer.process(print)
    async with working(print) as consumer:
        with pytest.raises(RuntimeError, match="already running"):
            await consumer.process(print)
        with pytest.raises(RuntimeError, match="cannot poll"):
            await consumer.next_record(0)


@staged
async def test_a_job_that_ends_each_worker_does_not_use_up_the_attempts_of_its_batch(script):
    async def handle(jobs):
        if any(job.offset == 7 for job in jobs):
            raise BadJob
        done.extend(job.offset for job in jobs)

    await prepare(script, 20)
    done = []
    for _ in range(5):
        with pytest.raises(BadJob):
            await work(Batched(handle))
    await work(Batched(handle))
    assert sorted(done) == [offset for offset in range(20) if offset != 7]


@staged
async def test_a_stopping_worker_releases_its_waiting_jobs_and_those_of_a_late_fetch_at_once(script):
    await prepare(script, 3)
    slow, other = Jobs(seconds={1: 0}, errors={1: OSError()}, default=25), Jobs(default=0)
    async with worker() as peer:
        await peer.subscribe("t")
        job = await peer.next_record()
        async with working(slow, concurrency=2, on_error=lambda _: Retry(FOREVER)) as consumer:
            await asyncio.sleep(1.1)
            closing = asyncio.create_task(consumer.close())
            await asyncio.sleep(0)
            await peer.release(job)
            async with working(other):
                await asyncio.sleep(3)
            assert (sorted(other.finished), slow.finished) == ([0, 1], [])
            await closing


@staged
async def test_a_late_renewal_does_not_make_the_worker_accept_a_job_that_it_has_skipped(script):
    async def handle(jobs):
        calls.append([job.offset for job in jobs])
        if len(calls) == 1:
            locks.append(consumer._locks.find(jobs[1]))
            locks[0].acquired_at -= locks[0].seconds
            raise ConnectionError
        locks[0].acquired_at = script.loop.now  # as the confirmation of a renewal does

    await prepare(script, 2)
    consumer, calls, locks = worker(), [], []
    with patch("ottla.client.worker.letters.writer.retry_delay_seconds", lambda _: 0):
        await work(Batched(handle), consumer, on_error=POLICY)
    assert calls == [[0, 1], [0], [1]]


@staged
async def test_a_handler_cannot_put_its_job_back(script):
    await prepare(script, 1)
    consumer = worker()
    with pytest.raises(RuntimeError, match="let on_error retry it"):
        await work(consumer.put_back, consumer)
    assert await lag() == 1


@pytest.mark.parametrize(("delivery", "needs_schema"), [(4, False), (4, True), (5, False)])
@staged
async def test_a_job_runs_alone_for_ten_seconds_in_its_fourth_delivery_and_to_its_end_later(
    script, delivery, needs_schema
):
    await prepare(script, 1)
    await use_up(delivery - 1)
    handler = Jobs(seconds={0: 20}, default=0)
    consumer = worker(value_deserializer=FromRegistry(script.loop.now + 3) if needs_schema else int)
    async with working(handler, consumer, concurrency=2):
        await script.append("t", 1)
        await asyncio.sleep(5)
        assert handler.started == [0]
        await asyncio.sleep(11)
        assert handler.finished == ([1] if delivery == 4 else [])
        await asyncio.sleep(10)
    assert (sorted(handler.finished), len(script.warnings)) == ([0, 1], delivery - 4 + needs_schema)


@pytest.mark.parametrize("delivery", [4, 5])
@staged
async def test_a_job_that_has_failed_in_a_late_delivery_keeps_no_other_from_running(script, delivery):
    await prepare(script, 1)
    await use_up(delivery - 1)
    handler = Jobs(errors={0: ConnectionError()}, default=0)
    async with working(handler, on_error=lambda _: Retry(FOREVER)):
        await script.append("t", 1)
        await asyncio.sleep(2)
        assert (handler.finished, script.warnings) == ([1], [])


@staged
async def test_a_job_that_hangs_is_logged_although_an_older_one_keeps_failing(script):
    await prepare(script, 3)
    handler = Jobs(seconds={0: 0}, errors={0: OSError()}, default=66)
    async with working(handler, concurrency=2, on_error=lambda _: Retry(FOREVER)):
        await asyncio.sleep(64)
    retried, hung = sorted(script.warnings)
    assert retried.startswith("offset 0 of t-0 is unfinished after 6")
    assert hung.startswith("offset 1 of t-0 is unfinished after 6")
    assert hung.endswith("in attempt 1: its handler has not returned; the same holds for 1 more")
