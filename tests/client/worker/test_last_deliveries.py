"""With `DeadLetters`, a queue's job either finishes or is found by a replay, however its last delivery ends."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import Admin, Batched, ClusterSettings, DeadLetters, Retry, sync
from ottla.client.admin import ConfigResource, ResourceType
from ottla.client.errors import JobNotSaved, LockLost
from ottla.client.worker.letters.letter_format import ERROR, PROVISIONAL, REPLAYED, letter_id
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from ottla.errors import OutOfSpace
from tests.client.worker.processing import FOREVER, Handler, dead_letters, member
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
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import Script, staged
from tests.support.polling import wait_until

GROUP = ConfigResource(ResourceType.GROUP, "g")


@pytest.fixture(autouse=True)
def rare_checks(monkeypatch):
    """Each simulated fetch costs real time."""
    monkeypatch.setattr("ottla.client.share.session.BUSY_WAIT_MS", 400)


async def configure(resource, settings):
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({resource: settings})


async def set_limit(limit):
    await configure(GROUP, {"share.delivery.count.limit": str(limit)})


async def refuse_letters(is_refusing=True):
    await configure(ConfigResource(ResourceType.TOPIC, "dead"), {"max.message.bytes": "1" if is_refusing else "9999"})


def run_out_of_space(script):
    """Refuse the dead-letter topic as the size cap or a full disk does. Returns a function that makes room again."""

    def guard(partition, config, size_bytes):
        if partition.topic == "dead":
            raise OutOfSpace("no room")
        return 0

    space = script.world.machine.process.server.broker.space
    space.add_guard(guard)
    return lambda: space.remove_guard(guard)


async def prepare_last_delivery(script):
    await prepare(script, 1)
    await use_up(4)


async def replayed():
    """Run a replay, and return the offsets of its jobs."""
    async with member() as consumer:
        await consumer.replay(handler := Handler(default=0), POLICY)
    return sorted(handler.finished)


async def kinds_of_letters():
    def kind_of(headers):
        return "receipt" if REPLAYED in headers else "provisional" if PROVISIONAL in headers else "letter"

    return [kind_of(dict(record.headers)) for record in await dead_letters()]


def silence(script, api_key):
    script.stage.network.is_silent = lambda _, key: key == api_key


def hide_limit(monkeypatch):
    """Leave only the lookup of the delivery limit unanswered. A worker reads other settings before it starts."""
    monkeypatch.setattr("ottla.client.worker.queue.delivery_limit.read_settings", lambda *_: asyncio.Future())


async def run_until_killed(script, handle, *, is_batched=False, **options):
    """Run a worker in a process of its own. `handle` gets the jobs of a call, and returns "kill" to end the process."""

    async def call(given):
        result = handle(given if is_batched else [given])
        if result == "kill":
            script.stage.network.unreachable.append(process)  # so its stop can store and acknowledge nothing
            cut_off(process)
            task.cancel()
            await script.loop.create_future()
        return result

    process = Script(script.stage, "victim")
    task = process.run(work(Batched(call) if is_batched else call, on_error=POLICY, **options))
    with pytest.raises(asyncio.CancelledError):
        await task


# ---- the job finishes


@pytest.mark.parametrize("is_batched", [False, True])
@staged
async def test_a_job_that_succeeds_is_stored_first_and_then_gets_a_receipt(script, is_batched):
    async def handle(_):
        seen.extend(await kinds_of_letters())

    await prepare_last_delivery(script)
    consumer, seen = worker(), []
    await work(Batched(handle) if is_batched else handle, consumer, on_error=POLICY)
    letter, receipt = await dead_letters()
    assert (seen, dict(letter.headers)[PROVISIONAL]) == (["provisional"], b"5")
    assert (receipt.key, receipt.value, receipt.headers) == (letter_id(letter), b"", ((REPLAYED, letter_id(letter)),))
    assert (await replayed(), consumer.status().dead_letters, await lag(), script.warnings) == ([], 0, 0, [])


@pytest.mark.parametrize("limit", [2, 3, 7])
@staged
async def test_only_the_last_delivery_that_the_group_allows_is_stored(script, limit):
    await prepare(script, 1)
    await set_limit(limit)
    await use_up(limit - 2)
    for expected in ([], ["provisional"]):
        async with working(Jobs(default=FOREVER), on_error=POLICY, drain_timeout_ms=0) as consumer:
            assert await kinds_of_letters() == expected
        assert (consumer.status().dead_letters, await lag()) == (len(expected), 1 - len(expected))


@pytest.mark.parametrize("ending", ["crash", "stop", "success"])
@pytest.mark.parametrize(("limit", "count"), [(2, 3), (2, 7), (5, 6)])
@staged
async def test_a_delivery_beyond_a_limit_that_has_been_lowered_is_the_last(script, limit, count, ending):
    await prepare(script, 1)
    await set_limit(10)
    await use_up(count - 1)
    await set_limit(limit)
    if ending == "crash":
        await run_until_killed(script, lambda _: "kill")
    else:
        async with working(Jobs(default=FOREVER if ending == "stop" else 0), on_error=POLICY, drain_timeout_ms=0):
            pass
    later = {"crash": [], "stop": ["letter"], "success": ["receipt"]}[ending]
    assert await kinds_of_letters() == ["provisional", *later]
    assert await replayed() == ([] if ending == "success" else [0])


@pytest.mark.parametrize("cause", ["handler", "deserializer"])
@staged
async def test_a_bad_job_counts_once_and_is_replayed_once_with_its_error(script, cause):
    def refuse(_):
        raise BadJob("no price")

    await prepare_last_delivery(script)
    consumer, errors = worker(value_deserializer=refuse if cause == "deserializer" else None), []
    await work(refuse, consumer, on_error=POLICY)
    assert (await kinds_of_letters(), consumer.status().dead_letters) == (["provisional", "letter"], 1)
    async with member() as replayer:
        for result in [(1, 0), (0, 0)]:
            assert await replayer.replay(lambda job: errors.append(dict(job.headers)[ERROR]), POLICY) == result
    assert [error.endswith(b"BadJob: no price") for error in errors] == [True]


@staged
async def test_a_job_that_fails_for_good_after_a_replay_has_run_it_is_replayed_again(script):
    await prepare_last_delivery(script)
    async with working(Jobs(errors={0: BadJob()}, default=10), on_error=POLICY):
        assert await replayed() == [0]
    assert await replayed() == [0]


def test_a_blocking_worker_stores_its_job_first_and_writes_the_receipt_to_the_same_partition(ottla_broker):
    ottla_broker.create_topic("dead", partitions=8)
    ottla_broker.produce("t", b"job")
    with sync.Admin(ottla_broker.address) as admin:
        admin.alter_configs({GROUP: {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "2"}})
    seen = []
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.release(consumer.next_record())
        consumer.process(lambda _: seen.extend(ottla_broker.records("dead")), on_error=POLICY, until_end=True)
    letter, receipt = ottla_broker.records("dead")
    assert (seen, receipt.key, receipt.partition) == ([letter], letter_id(letter), letter.partition)


# ---- the worker dies


@pytest.mark.parametrize("is_batched", [False, True])
@pytest.mark.parametrize("limit", [2, 5])
@staged
async def test_a_job_that_kills_each_worker_loses_neither_itself_nor_the_jobs_that_wait(script, limit, is_batched):
    def handle(jobs):
        return "kill" if any(job.offset == 3 for job in jobs) else Retry(FOREVER)

    await prepare(script, 4)
    await set_limit(limit)
    for _ in range(limit):
        await run_until_killed(script, handle, is_batched=is_batched, concurrency=4)
    await work(survivor := Jobs(), on_error=POLICY)
    assert sorted(survivor.finished + await replayed()) == [0, 1, 2, 3]


@staged
async def test_a_job_that_kills_the_worker_does_not_cost_the_job_before_it_its_receipt(script):
    await prepare_last_delivery(script)
    await script.append("t", 1)
    await run_until_killed(script, lambda jobs: "kill" if jobs[0].offset == 1 else None)
    assert await replayed() == []


@staged
async def test_the_next_job_waits_a_second_for_a_receipt_which_is_then_tried_until_it_is_stored(script):
    async def handle(job):
        if job.offset == 0:
            await refuse_letters()
        times.append(script.loop.now)

    await prepare_last_delivery(script)
    await script.append("t", 1)
    times = []
    async with working(handle, on_error=POLICY):
        await asyncio.sleep(10)
        assert 1 <= times[1] - times[0] < 2
        assert await kinds_of_letters() == ["provisional"]
        await refuse_letters(False)
        await asyncio.sleep(3)
        assert await kinds_of_letters() == ["provisional", "receipt"]


@staged
async def test_a_stored_job_waits_for_the_fetch_that_is_in_flight_at_another_broker(script):
    """That fetch may bring another last delivery, which would be lost if this job killed the worker."""
    await prepare(script, 1)
    await use_up(3)
    async with worker() as peer:
        await peer.subscribe("t")
        job = await peer.next_record()
        async with working(handler := Jobs(default=0), on_error=POLICY) as consumer:
            locks = consumer._member.locks
            locks.fetch_deadlines.append(FOREVER)  # the simulation has only one broker for a share group
            await peer.release(job)
            await asyncio.sleep(0.5)
            assert (await kinds_of_letters(), handler.started) == (["provisional"], [])
            locks.fetch_deadlines.remove(FOREVER)
            locks.changed.set()
            await asyncio.sleep(0.1)
            assert handler.started == [0]


@staged
async def test_no_job_is_retried_or_fetched_while_a_letter_is_on_its_way(script):
    await prepare(script, 2)
    handler = Jobs(errors={1: ConnectionError()}, default=0)
    await use_up(3)
    async with worker() as peer:
        await peer.subscribe("t")
        job = await peer.next_record()
        async with working(handler, concurrency=4, on_error=POLICY):
            await asyncio.sleep(6)
            await refuse_letters()
            await peer.release(job)
            await asyncio.sleep(1)
            await script.append("t", 1)
            handler.started.clear()
            await asyncio.sleep(40)
            assert handler.started == []
            await refuse_letters(False)
            await asyncio.sleep(5)
            assert (set(handler.started), handler.finished) == ({0, 1, 2}, [0, 2])


@pytest.mark.parametrize("limit", [3, 10])
@staged
async def test_an_unknown_limit_makes_each_further_delivery_store_the_job(script, monkeypatch, limit):
    await prepare(script, 1)
    await set_limit(limit)
    await use_up(2)
    hide_limit(monkeypatch)
    async with working(lambda _: Retry(FOREVER), on_error=POLICY) as consumer:
        await asyncio.sleep(6)
    assert (await kinds_of_letters(), consumer.status().dead_letters) == (["provisional"], 0)
    await work(later := Jobs(), on_error=POLICY)
    assert (later.finished, await replayed()) == (([], [0]) if limit == 3 else ([0], []))


@staged
async def test_an_unknown_limit_draws_no_warning_for_a_job_that_one_stop_has_released(script, monkeypatch):
    await prepare(script, 1)
    await use_up(1)
    hide_limit(monkeypatch)
    await work(handler := Jobs(), on_error=POLICY)
    assert (handler.finished, await replayed(), script.warnings) == ([0], [], [])


@pytest.mark.parametrize("limit", [5, 10])
@staged
async def test_with_an_unknown_limit_a_stop_counts_and_releases_a_fifth_delivery(script, monkeypatch, limit):
    await prepare(script, 1)
    await set_limit(limit)
    await use_up(4)
    hide_limit(monkeypatch)
    async with working(Jobs(errors={0: ConnectionError("gone")}, default=0), on_error=POLICY) as consumer:
        await asyncio.sleep(6)
    assert (await kinds_of_letters(), consumer.status().dead_letters) == (["provisional", "letter"], 1)
    assert script.warnings[0].startswith("cannot read share.delivery.count.limit")
    assert await lag() == (limit > 5)


# ---- the lock is lost


@pytest.mark.parametrize("succeeds", [False, True])
@staged
async def test_a_job_that_loses_its_lock_counts_only_if_it_does_not_succeed(script, succeeds):
    await prepare_last_delivery(script)
    handler = Jobs(errors={} if succeeds else {0: ConnectionError()}, default=5)
    async with working(handler, on_error=POLICY) as consumer:
        cut_off(script)
        await asyncio.sleep(10)
        assert consumer.status().dead_letters == (not succeeds)
    assert await replayed() == ([] if succeeds else [0])


@staged
async def test_a_job_is_stored_although_its_lock_is_lost_before_the_letter(script):
    await prepare_last_delivery(script)
    await refuse_letters()
    async with working(handler := Jobs(), on_error=POLICY):
        cut_off(script)
        await asyncio.sleep(5)
        await refuse_letters(False)
        await asyncio.sleep(5)
    assert (handler.started, await replayed()) == ([], [0])


@pytest.mark.parametrize(("call", "expected"), [("accept", []), ("release", [0])])
@staged
async def test_a_job_that_its_handler_releases_gets_no_receipt(script, call, expected):
    await prepare_last_delivery(script)
    consumer = worker()
    await work(getattr(consumer, call), consumer, on_error=POLICY)
    assert await replayed() == expected


@pytest.mark.parametrize("is_last", [False, True])
@pytest.mark.parametrize("call", ["renew", "release", "accept"])
@staged
async def test_a_job_is_unfinished_if_its_handler_returns_because_of_lock_lost(script, call, is_last):
    async def handle(job):
        deliveries.append(job.delivery_count)
        if len(deliveries) == 1:
            cut_off(script)
            await asyncio.sleep(3)
            with suppress(LockLost):
                await getattr(consumer, call)(job)

    await prepare(script, 1)
    await use_up(4 if is_last else 0)
    consumer, deliveries = worker(), []
    async with working(handle, consumer, on_error=POLICY):
        await asyncio.sleep(15)
    assert (deliveries, await replayed()) == (([5], [0]) if is_last else ([1, 2], []))


@staged
async def test_a_job_that_a_crashed_broker_delivers_once_more_is_not_counted_as_a_dead_letter(script):
    def handle(job):
        deliveries.append(job.delivery_count)
        return Retry(30_000) if len(deliveries) == 1 else None

    await prepare_last_delivery(script)
    deliveries = []
    async with working(handle, on_error=POLICY) as consumer:
        script.world.machine.kill()
        assert await script.world.machine.start() is None
        await asyncio.sleep(40)
    assert (deliveries, consumer.status().dead_letters, await replayed()) == ([5, 5], 0, [])


# ---- the worker stops


@staged
async def test_a_stop_stores_no_letter_for_a_job_whose_lock_it_has_lost(script):
    """Another worker may have finished the job, and a letter behind its receipt would make a replay repeat it."""
    await prepare_last_delivery(script)
    async with working(handler := Jobs(default=FOREVER), on_error=POLICY, drain_timeout_ms=0):
        cut_off(script)
        await asyncio.sleep(5)
    assert (handler.started, await kinds_of_letters()) == ([0], ["provisional"])


@pytest.mark.parametrize("is_last", [False, True])
@staged
async def test_a_stop_acknowledges_no_job_whose_lock_it_has_lost(script, is_last):
    await prepare(script, 1)
    await use_up(4 if is_last else 0)
    requests = []
    async with working(Jobs(default=FOREVER), on_error=POLICY, drain_timeout_ms=0):
        cut_off(script)
        await asyncio.sleep(5)
        script.on_request = requests.append
    assert not any(one.topics for one in requests if isinstance(one, ShareAcknowledgeRequest))
    assert [one for one in script.warnings if "cannot accept" in one or "cannot release" in one] == []


@pytest.mark.parametrize("state", ["running", "undecoded", "cancelled", "exiting"])
@staged
async def test_any_stop_stores_accepts_and_counts_an_unfinished_job(script, state):
    class Exit(BaseException):
        pass

    await prepare_last_delivery(script)
    handler = Jobs(errors={0: Exit()}, default=0 if state == "exiting" else FOREVER)
    async with worker(value_deserializer=FromRegistry(FOREVER**2) if state == "undecoded" else None) as consumer:
        await consumer.subscribe("t")
        task = asyncio.create_task(consumer.process(handler, on_error=POLICY, drain_timeout_ms=1000))
        await asyncio.sleep(8)
        if state == "cancelled":
            task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert await kinds_of_letters() == ["provisional", "letter"]
    assert (consumer.status().dead_letters, await lag(), await replayed()) == (1, 0, [0])
    assert not script.world.machine.process.server.broker.shares.given_up.tallies


@staged
async def test_a_stop_stores_the_error_of_a_last_delivery_and_releases_a_first_one(script):
    await prepare_last_delivery(script)
    await script.append("t", 1)
    handler = Jobs(errors=dict.fromkeys((0, 1), ConnectionError("gone")), default=0)
    async with working(handler, concurrency=2, on_error=POLICY) as consumer:
        await asyncio.sleep(2)
        assert set(handler.deliveries) == {1, 5}
    _, letter = await dead_letters()
    assert letter.headers[-1] == (ERROR, b"ConnectionError: gone; the worker stopped during the job's last delivery")
    assert (consumer.status().dead_letters, await lag(), await replayed()) == (1, 1, [0])


@pytest.mark.parametrize("is_silent", [False, True])
@staged
async def test_a_stop_warns_if_a_job_keeps_only_its_provisional_letter(script, is_silent):
    await prepare_last_delivery(script)
    async with working(Jobs(default=FOREVER), on_error=POLICY, drain_timeout_ms=0):
        if is_silent:
            silence(script, ApiKey.PRODUCE)
        else:
            await refuse_letters()
    script.stage.network.heal()
    assert any(one.startswith("job t-0@0 has only a provisional dead letter") for one in script.warnings)
    assert (await kinds_of_letters(), await lag()) == (["provisional"], 0)


@staged
async def test_a_stop_waits_for_a_letter_that_is_on_its_way(script):
    await prepare_last_delivery(script)
    await refuse_letters()
    async with working(handler := Jobs(), on_error=POLICY) as consumer:
        closing = asyncio.create_task(consumer.close())
        await asyncio.sleep(5)
        await refuse_letters(False)
        await closing
    assert (handler.started, await lag(), await replayed()) == ([], 0, [0])


@pytest.mark.parametrize("missing", ["letter", "receipt"])
@staged
async def test_a_silent_topic_holds_up_the_stop_only_briefly_and_is_logged(script, missing):
    await prepare_last_delivery(script)
    if missing == "letter":
        silence(script, ApiKey.PRODUCE)
    with pytest.raises(JobNotSaved) if missing == "letter" else nullcontext():
        async with working(Jobs(), on_error=POLICY):
            silence(script, ApiKey.PRODUCE)
            began = script.loop.now
    assert script.loop.now - began < 16
    expected = "job t-0@0 is in its last delivery" if missing == "letter" else "job t-0@0 has finished, but a replay"
    assert script.warnings[0].startswith(expected)


# ---- the topic has no room for the letter


@pytest.mark.parametrize("is_limit_known", [True, False])
@staged
async def test_a_job_that_kills_its_worker_waits_until_there_is_room_for_its_letter(
    script, monkeypatch, is_limit_known
):
    await prepare_last_delivery(script)
    if not is_limit_known:
        hide_limit(monkeypatch)
    script.loop.call_later(200, run_out_of_space(script))  # after api_timeout_ms and delivery_timeout_ms
    await run_until_killed(script, lambda _: "kill")
    await asyncio.sleep(5)
    assert await replayed() == [0]


@staged
async def test_a_worker_says_why_it_waits_and_goes_on_when_there_is_room(script):
    await prepare_last_delivery(script)
    make_room = run_out_of_space(script)
    async with working(handler := Jobs(default=0), on_error=POLICY) as consumer:
        await script.append("t", 1)
        await asyncio.sleep(130)
        assert (handler.started, list(consumer.status().problems)) == ([], ["dead_letters"])
        assert script.warnings[0].startswith("waiting for the broker to accept records for dead")
        assert script.warnings[1].startswith("no job runs until job t-0@0 is stored in the dead-letter topic")
        make_room()
        await asyncio.sleep(5)
        assert (handler.finished, await lag(), consumer.status().is_healthy) == ([0, 1], 0, True)


@staged
async def test_a_stop_without_room_for_a_letter_raises_and_says_how_to_send_the_job_again(script):
    await prepare_last_delivery(script)
    run_out_of_space(script)
    with pytest.raises(JobNotSaved, match="last delivery of t-0@0;"):
        async with working(Jobs(), on_error=POLICY):
            pass
    read = f"ottla consume t -b {PLAIN_ADDRESS} --partition 0 --from 0 --count 1 --json"
    command = f"{read} | ottla produce t -b {PLAIN_ADDRESS} --input json"
    assert any(command in warning for warning in script.warnings)


@staged
async def test_an_early_delivery_under_an_unknown_limit_does_not_wait_for_room(script, monkeypatch):
    await prepare(script, 1)
    await use_up(1)
    hide_limit(monkeypatch)
    run_out_of_space(script)
    async with working(handler := Jobs(default=0), on_error=POLICY):
        await asyncio.sleep(70)
        assert handler.finished == [0]


# ---- the topic refuses the letter


@staged
async def test_jobs_go_on_within_seconds_if_the_topic_is_missing(script):
    await prepare_last_delivery(script)
    await script.append("t", 1)
    handler, consumer = Jobs(default=0), worker(cluster=ClusterSettings(allow_auto_create_topics=False))
    async with working(handler, consumer, on_error=DeadLetters("missing")):
        await asyncio.sleep(5.2)
        assert handler.finished == [0, 1]
    assert "a crash may now lose the job" in script.warnings[-1]


@pytest.mark.slow
@pytest.mark.ottla(
    {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": True,
    }
)
def test_a_job_runs_at_once_if_the_topic_is_forbidden(ottla_broker, caplog):
    ottla_broker.create_topic("dead")
    ottla_broker.produce("t", b"job")
    with sync.Admin(ottla_broker.address) as admin:
        admin.alter_configs({GROUP: {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "2"}})
        admin.acls.create([Acl("User:operator", Operation.ALL, Resource.TOPIC, "dead")])
    seen, cluster = [], ClusterSettings(api_timeout_ms=3_600_000)
    with sync.ShareConsumer(ottla_broker.address, group="g", cluster=cluster) as consumer:
        consumer.subscribe("t")
        consumer.release(consumer.next_record())
        with ThreadPoolExecutor() as pool, consumer:
            pool.submit(consumer.process, seen.append, on_error=POLICY)
            wait_until(lambda: seen)
    assert "a crash may now lose the job" in caplog.text


@staged
async def test_jobs_run_without_their_letters_once_the_topic_has_refused_for_the_api_timeout(script):
    await prepare(script, 2)
    await set_limit(2)
    async with worker() as peer:
        await peer.subscribe("t")
        await peer.release(*await peer.next_batch())
    await refuse_letters()
    handler, consumer = Jobs(), worker(cluster=ClusterSettings(api_timeout_ms=20_000))
    async with working(handler, consumer, on_error=POLICY):
        await asyncio.sleep(15)
        assert (handler.started, list(consumer.status().problems)) == ([], ["dead_letters"])
        await asyncio.sleep(15)
        assert (handler.finished, await lag(), consumer.status().is_healthy) == ([0, 1], 0, True)
    assert sum("a crash may now lose the job" in warning for warning in script.warnings) == 2


@staged
async def test_a_job_that_runs_without_its_letter_is_stored_when_the_topic_recovers(script):
    await prepare_last_delivery(script)
    await refuse_letters()
    handler, consumer = Jobs(default=40), worker(cluster=ClusterSettings(api_timeout_ms=10_000))
    async with working(handler, consumer, on_error=DeadLetters("dead")):
        await asyncio.sleep(15)
        await refuse_letters(False)
        await asyncio.sleep(5)
        assert (handler.started, await kinds_of_letters()) == ([0], ["provisional"])
    assert await kinds_of_letters() == ["provisional", "receipt"]
