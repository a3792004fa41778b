"""`Consumer.transform` writes each output once, in the order of the inputs, whatever becomes of a transaction."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from unittest.mock import AsyncMock

import pytest
from pydantic import BaseModel

from ottla.client import (
    Admin,
    Batched,
    ClusterSettings,
    Consumer,
    DeadLetters,
    FetchSettings,
    GroupSettings,
    NewRecord,
    Producer,
    ProducerSettings,
    RebalanceListener,
    Retry,
    Skip,
)
from ottla.client.admin import ConfigResource
from ottla.client.producer.outputs import OutputWriter
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.serializers import PreparedSerializer
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import encode
from ottla.common.protocol.messages.end_txn import EndTxnResponse
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.errors import (
    GroupAuthorizationFailed,
    InvalidRecord,
    InvalidTxnState,
    KafkaError,
    MessageTooLarge,
    ProducerFenced,
    SaslAuthenticationFailed,
    UnknownServerError,
    UnknownTopicOrPartition,
)
from ottla.testing.cluster import running_broker
from tests.client.worker.processing import FOREVER, PROTOCOLS, T0, Handler, committed, distinct, fill
from tests.simulation.applications.members import PROTOCOLS as PROTOCOL_SETTINGS
from tests.simulation.applications.network import PLAIN_ADDRESS, Socket
from tests.simulation.applications.scripted import Script, staged

NO_CREATION = ClusterSettings(allow_auto_create_topics=False)


class BadOrder(Exception):
    pass


class Copier(Handler):
    """Returns each value for the topic `out`, or what `outputs` says for an offset."""

    def __init__(self, outputs=None, **options):
        super().__init__(**{"default": 0} | options)
        self.outputs = outputs or {}

    async def __call__(self, record):
        await super().__call__(record)
        return self.outputs.get(record.offset, [NewRecord("out", record.value, key=record.key)])


def new_consumer(protocol="eager", **options):
    group = GroupSettings(group_id="g", **PROTOCOL_SETTINGS[protocol])
    options = {"group": group} | options
    return Consumer(PLAIN_ADDRESS, **options)


def new_producer(script, name="stage", **options):
    settings = ProducerSettings(transactional_id=name)
    return Producer(PLAIN_ADDRESS, settings=settings, cluster=NO_CREATION, clock=script.loop, **options)


async def prepare(script, count, *, partitions=1, kip_890=True, **configs):
    await fill(script, distinct(count), partitions=partitions)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("out", partitions=1, configs=configs)
        await admin.create_topic("dead", partitions=1)
    script.stage.network.has_features = kip_890


async def read(topic="out", isolation_level="read_committed"):
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest", isolation_level=isolation_level) as consumer:
        await consumer.assign_topics(topic)
        return [record async for record in consumer.records(until_end=True)]


async def numbers(topic="out", **options):
    return [int(record.value) for record in await read(topic, **options)]


async def transform(script, handler, *, producer=None, consumer=None, **options):
    async with producer or new_producer(script) as producer, consumer or new_consumer() as consumer:
        await consumer.subscribe("t")
        await consumer.transform(handler, producer, until_end=True, **options)


@asynccontextmanager
async def transforming(script, handler, *, name="stage", consumer=None, listener=None, **options):
    """Transform in a task. The block begins a second after the assignment."""
    async with new_producer(script, name) as producer:
        async with consumer or new_consumer() as consumer:
            await consumer.subscribe("t", listener=listener)
            task = asyncio.create_task(consumer.transform(handler, producer, **options))
            while not consumer.assignment:
                await asyncio.sleep(0.1)
            await asyncio.sleep(1)
            yield task
        if not task.done():
            await task


def silence(script, api_key, seconds):
    """Let the broker ignore a request for some time."""
    until = script.loop.now + seconds
    script.stage.network.is_silent = lambda _, key: key == api_key and script.loop.now < until


def plain_commits(script):
    requests = []
    script.on_request = lambda one: requests.append(one) if isinstance(one, OffsetCommitRequest) else None
    return requests


@pytest.mark.slow
@pytest.mark.parametrize("kip_890", [True, False])
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_outputs_keep_the_order_of_their_inputs_and_only_transactions_commit(script, protocol, kip_890):
    await prepare(script, 6, kip_890=kip_890)
    commits, handler = plain_commits(script), Copier(seconds={0: 8, 3: 12})
    await transform(script, handler, consumer=new_consumer(protocol), concurrency=6)
    assert handler.finished == [1, 2, 4, 5, 0, 3]
    assert (await numbers(), await committed()) == ([0, 1, 2, 3, 4, 5], [6])
    assert commits == script.warnings == []


@staged
async def test_a_handler_returns_any_number_of_outputs(script):
    await prepare(script, 5)
    full = NewRecord("out", 7, key="k", partition=0, headers={"h": "v"}, timestamp_ms=script.loop.wall_ms() - 5)
    outputs = {0: None, 1: [], 2: full, 3: (NewRecord("out", one) for one in (8, 9)), 4: (NewRecord("out", None),)}
    await transform(script, Copier(outputs), producer=new_producer(script, value_serializer=json.dumps))
    records = await read()
    assert [record.value for record in records] == [b"7", b"8", b"9", None]
    assert (records[0].key, records[0].headers, records[0].timestamp_ms) == (b"k", (("h", b"v"),), full.timestamp_ms)


@staged
async def test_outputs_wait_behind_an_unfinished_record_and_no_transaction_stays_open(script):
    await prepare(script, 5)
    consumer, commits = new_consumer(), plain_commits(script)
    async with transforming(script, Copier(seconds={2: FOREVER}), consumer=consumer, concurrency=5, drain_timeout_ms=0):
        await asyncio.sleep(20)
        assert await numbers(isolation_level="read_uncommitted") == [0, 1]
        assert (consumer.known_position(T0), consumer.status().partitions[T0].pending_records) == (2, 3)
        async with Admin(PLAIN_ADDRESS) as admin:
            assert (await admin.transactions.list_transactions())[0].state == "CompleteCommit"
            assert (await admin.groups.committed("g"))[T0].metadata == ""
    await transform(script, Copier())
    assert (await numbers(), commits) == ([0, 1, 2, 3, 4], [])


@staged
async def test_waiting_outputs_count_towards_the_memory_limit(script):
    await prepare(script, 100)
    handler = Copier({offset: [NewRecord("out", bytes(20_000))] for offset in range(100)}, seconds={0: 30})
    consumer = new_consumer(settings=FetchSettings(max_buffered_bytes=200_000))
    async with transforming(script, handler, consumer=consumer, concurrency=2):
        assert len(handler.finished) == 10
        await asyncio.sleep(40)
    assert (await committed(), len(handler.finished)) == ([100], 100)


@staged
async def test_the_offset_passes_the_markers_of_an_earlier_stage(script):
    await prepare(script, 1)
    async with transforming(script, Copier()), new_producer(script, "earlier") as earlier:
        await earlier.begin_transaction()
        await earlier.send_and_wait("t", b"9")
        await earlier.abort_transaction()
        await asyncio.sleep(3)
        assert (await numbers(), await committed()) == ([0], [3])


@staged
async def test_the_starting_position_is_committed_before_the_first_handler(script):
    await prepare(script, 3)
    async with transforming(script, Copier(), consumer=new_consumer(auto_offset_reset="latest")):
        assert await committed() == [3]
        await script.append("t", 2)
        await asyncio.sleep(1)
    assert (await numbers(), await committed()) == ([0, 1], [5])


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_scheduled_stage_commits_the_start_of_a_partition_without_waiting_records(script, protocol):
    async def run():
        await transform(script, Copier(), consumer=new_consumer(protocol, auto_offset_reset="latest"))

    await prepare(script, 3)
    await run()
    await script.append("t", 2)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.grow_topic("t", 2)
    await run()
    assert await numbers() == [0, 1]
    await script.append("t", 1, partition=1)
    await run()
    assert await numbers() == [0, 1, 0]


@staged
async def test_a_scheduled_stage_has_committed_its_start_when_it_returns_during_an_outage_of_transactions(script):
    await prepare(script, 3)
    silence(script, ApiKey.TXN_OFFSET_COMMIT, 40)
    await transform(script, Copier(), consumer=new_consumer(auto_offset_reset="latest"))
    await script.append("t", 2)
    await asyncio.sleep(40)
    await transform(script, Copier(), consumer=new_consumer(auto_offset_reset="latest"))
    assert await numbers() == [0, 1]


@pytest.mark.parametrize("ending", ["close", "error"])
@staged
async def test_a_scheduled_stage_that_stops_early_commits_the_start_of_an_added_partition(script, ending):
    async def stop(_):
        await asyncio.sleep(2)
        if ending == "error":
            raise BadOrder
        await consumer.close()

    await prepare(script, 0)
    await transform(script, Copier(), consumer=new_consumer(auto_offset_reset="latest"))
    await script.append("t", 3)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.grow_topic("t", 2)
    consumer = new_consumer(auto_offset_reset="latest")
    with suppress(BadOrder):
        await transform(script, stop, consumer=consumer)
    assert await committed() == [1 if ending == "close" else 0, 0]


@staged
async def test_the_applications_commits_are_ignored_with_one_warning(script):
    class Listener(RebalanceListener):
        async def on_revoked(self, partitions):
            await consumer.commit({T0: 0})

    async def handle(record):
        await consumer.commit({T0: record.offset + 1})
        await consumer.commit()

    await prepare(script, 3)
    consumer, commits = new_consumer(), plain_commits(script)
    async with transforming(script, handle, consumer=consumer, listener=Listener()):
        pass
    assert (commits, await committed(), len(script.warnings)) == ([], [3], 1)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_revocation_commits_the_finished_work(script, protocol):
    await prepare(script, 40, partitions=2)
    first, second = Copier(default=1), Copier(default=1)
    async with (
        transforming(script, first, consumer=new_consumer(protocol), concurrency=2, order="partition"),
        transforming(script, second, name="other", consumer=new_consumer(protocol)),
    ):
        await asyncio.sleep(60)
    assert second.finished
    assert sorted(first.finished + second.finished) == sorted(await numbers()) == sorted([*range(40)] * 2)


@staged
async def test_a_member_that_loses_its_partition_during_a_write_and_joins_again_does_not_commit_it(script):
    """The coordinator would accept the offsets, because it checks only the membership."""

    def is_silent(socket, api_key):
        return socket in script.sockets and api_key in silent

    await prepare(script, 1)
    silent = {ApiKey.PRODUCE, ApiKey.HEARTBEAT}
    script.stage.network.is_silent = is_silent
    settings = ProducerSettings(transactional_id="slow", transaction_timeout_ms=600_000, delivery_timeout_ms=600_000)
    patient = ClusterSettings(api_timeout_ms=600_000)
    async with Producer(PLAIN_ADDRESS, settings=settings, cluster=patient, clock=script.loop) as producer:
        async with new_consumer() as consumer:
            await consumer.subscribe("t")
            task = asyncio.create_task(consumer.transform(Copier(), producer))
            await asyncio.sleep(10)
            await Script(script.stage, "successor").run(transform(script, successor := Copier()))
            silent.remove(ApiKey.HEARTBEAT)
            await asyncio.sleep(60)
            assert (successor.finished, consumer.assignment) == ([0], [T0])
            silent.clear()
            await asyncio.sleep(60)
        await task
    assert await numbers() == [0]


@pytest.mark.slow
@pytest.mark.parametrize("kip_890", [True, False])
@pytest.mark.parametrize("seconds", [40, 200], ids=["short", "beyond the transaction timeout"])
@pytest.mark.parametrize(
    "api_key", [ApiKey.PRODUCE, ApiKey.TXN_OFFSET_COMMIT, ApiKey.END_TXN], ids=lambda key: key.name
)
@staged
async def test_an_outage_in_any_step_is_outlasted(script, api_key, seconds, kip_890):
    await prepare(script, 3, kip_890=kip_890)
    handler, consumer = Copier(seconds={1: 2}), new_consumer()
    async with transforming(script, handler, consumer=consumer):
        silence(script, api_key, seconds)
        await asyncio.sleep(seconds)
        assert ("commit" in consumer.status().problems) == (seconds > 60)
        await asyncio.sleep(90)
        assert consumer.status().is_healthy
    assert await numbers() == handler.started == [0, 1, 2]


@staged
async def test_a_run_until_the_end_raises_in_a_long_outage(script):
    await prepare(script, 3)
    silence(script, ApiKey.END_TXN, FOREVER)
    with pytest.raises(KafkaError):
        await transform(script, Copier())


async def cancel_at_commit(script, consumer, *, is_committed):
    """Run a call of `transform` that is cancelled before it learns the outcome of its first commit."""

    def lose_response(socket, api_key):
        if api_key == ApiKey.END_TXN:
            script.call_soon(task.cancel)
            script.loop.call_later(0.0001, task.cancel)
        return api_key == ApiKey.END_TXN and not is_committed

    async with new_producer(script) as producer:
        script.stage.network.is_silent = lose_response
        task = asyncio.create_task(consumer.transform(Copier(), producer))
        await asyncio.wait([task])
        await asyncio.sleep(1)
        script.stage.network.heal()


@pytest.mark.parametrize("has_outage", [False, True])
@pytest.mark.parametrize("is_committed", [True, False])
@staged
async def test_the_next_call_finds_out_whether_the_last_commit_has_succeeded(script, is_committed, has_outage):
    await prepare(script, 3)
    commits = plain_commits(script)
    async with new_consumer() as consumer:
        await consumer.subscribe("t")
        await cancel_at_commit(script, consumer, is_committed=is_committed)
        assert consumer.known_position(T0) == 0
        async with new_producer(script) as producer:
            assert bool(await numbers()) == is_committed
            if has_outage:  # a call that cannot find out must not guess
                silence(script, ApiKey.OFFSET_FETCH, FOREVER)
                with pytest.raises(KafkaError):
                    await consumer.transform(Copier(), producer, until_end=True)
                script.stage.network.heal()
            await consumer.transform(Copier(), producer, until_end=True)
    assert (await numbers(), commits) == ([0, 1, 2], [])


@staged
async def test_a_call_that_cannot_find_out_yet_whether_the_last_commit_has_succeeded_waits(script):
    await prepare(script, 1)
    async with new_consumer() as consumer:
        await consumer.subscribe("t")
        await cancel_at_commit(script, consumer, is_committed=True)
        assert (consumer.known_position(T0), await numbers()) == (0, [0])
        async with new_producer(script) as producer:
            silence(script, ApiKey.OFFSET_FETCH, 100)
            task = asyncio.create_task(consumer.transform(Copier(), producer))
            await script.append("t", 2)
            await asyncio.sleep(200)
            await consumer.close()
            await task
    assert await numbers() == [0, 0, 1]


@pytest.mark.slow
@pytest.mark.parametrize("kip_890", [True, False])
@pytest.mark.parametrize("is_open", [True, False], ids=["in a transaction", "idle"])
@staged
async def test_a_newer_producer_ends_the_call(script, is_open, kip_890):
    await prepare(script, 2, kip_890=kip_890)
    async with transforming(script, Copier(seconds={1: 2 if is_open else 10})) as task:
        silence(script, ApiKey.END_TXN, 5 * is_open)
        await asyncio.sleep(3)
        async with new_producer(script):
            with pytest.raises(ProducerFenced):
                await task
    assert (await numbers(), await committed()) == ([0], [1])


@staged
async def test_a_fenced_producer_stays_fenced_if_the_broker_cannot_describe_transactions(script):
    """It cannot tell a timeout from a successor, and taking the id up again would fence the successor."""
    await prepare(script, 2, kip_890=False)
    script.stage.network.versions[ApiKey.DESCRIBE_TRANSACTIONS] = -1
    async with transforming(script, Copier(seconds={1: 10})) as task, new_producer(script) as successor:
        with pytest.raises(ProducerFenced):
            await task
        async with successor.transaction():
            await successor.enqueue("out", b"9")
    assert (await numbers(), await committed()) == ([0, 9], [1])


@pytest.mark.slow
@staged
async def test_an_idle_stage_outlasts_the_expiry_of_its_transactional_id(script):
    await prepare(script, 1)
    async with transforming(script, Copier()):
        script.loop.step_wall_clock(8 * 86_400)
        await asyncio.sleep(3700)  # the broker looks once an hour
        async with Admin(PLAIN_ADDRESS) as admin:
            assert await admin.transactions.list_transactions() == []
        await script.append("t", 1)
        await asyncio.sleep(5)
    assert await committed() == [2]


@pytest.mark.slow
@pytest.mark.parametrize("is_fetching", [True, False])
@pytest.mark.parametrize("protocol", ["eager", "consumer"])
@staged
async def test_an_old_offset_skips_no_record_of_a_topic_that_is_created_again(script, protocol, is_fetching):
    await prepare(script, 3)
    consumer = new_consumer(protocol, cluster=NO_CREATION)
    async with transforming(script, Copier(seconds={2: 3}), consumer=consumer), Admin(PLAIN_ADDRESS) as admin:
        if not is_fetching:
            consumer.pause()
            await asyncio.sleep(1)
        await admin.delete_topics(["t"])
        await asyncio.sleep(3)
        await script.fill("t", 5)
        await asyncio.sleep(10)
        consumer.resume()
        await asyncio.sleep(30)
    assert (await numbers(), await committed()) == ([0, 1, 0, 1, 2, 3, 4], [5])


@staged
async def test_a_transaction_commits_no_offset_for_a_topic_that_is_created_again_during_its_write(script, monkeypatch):
    async def write_and_replace_topic(*arguments):
        monkeypatch.undo()
        await OutputWriter.write(*arguments)
        async with Admin(PLAIN_ADDRESS) as admin:
            await admin.delete_topics(["t"])
        await script.fill("t", 5)
        await asyncio.sleep(5)

    await fill(script, distinct(3), padding=b"99")  # to tell the old topic's values from the new one's
    await script.fill("out", 0)
    monkeypatch.setattr(OutputWriter, "write", write_and_replace_topic)
    async with transforming(script, Copier(), consumer=new_consumer(cluster=NO_CREATION)):
        await asyncio.sleep(60)
    assert (await numbers(), await committed()) == ([0, 1, 2, 3, 4], [5])


UNWRITABLE = {
    "no record": ("text", TypeError),
    "no bytes": (NewRecord("out", 1), TypeError),
    "missing topic": (NewRecord("missing", b"1"), UnknownTopicOrPartition),
    "missing partition": (NewRecord("out", b"1", key=b"k", partition=5), UnknownTopicOrPartition),
    "too large for the producer": (NewRecord("out", bytes(2 << 20), key=b"k"), MessageTooLarge),
    "too large for the topic": (NewRecord("out", bytes(5000), key=b"k"), MessageTooLarge),
    "no key": (NewRecord("out", b"1"), InvalidRecord),
}
STRICT = {"max.message.bytes": "2000", "cleanup.policy": "compact"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", UNWRITABLE)
@staged
async def test_an_output_that_cannot_be_written_is_the_error_of_its_record(script, kind):
    output, error = UNWRITABLE[kind]
    await prepare(script, 9, **STRICT)
    outputs = {5: [NewRecord("out", b"55", key=b"k"), output]}
    with pytest.raises(error) as raised:
        await transform(script, Copier(outputs), concurrency=4)
    assert "offset 5 of t-0" in raised.value.__notes__[-1]
    assert (await numbers(), await committed()) == ([0, 1, 2, 3, 4], [5])
    await transform(script, Copier(outputs), concurrency=4, on_error=DeadLetters("dead", bad=error))
    assert (await numbers(), await numbers("dead")) == ([0, 1, 2, 3, 4, 6, 7, 8], [5])


@pytest.mark.parametrize("kip_890", [True, False])
@staged
async def test_on_error_may_retry_or_skip_a_record_whose_output_is_refused(script, kip_890):
    def on_error(failed):
        seen.append((failed.record.offset, failed.attempts))
        return Retry() if failed.attempts < 3 else Skip()

    await prepare(script, 3, kip_890=kip_890, **STRICT)
    seen, handler = [], Copier({1: [NewRecord("out", b"no key")]})
    await transform(script, handler, on_error=on_error)
    assert (seen, handler.started.count(1), await numbers()) == ([(1, 1), (1, 2), (1, 3)], 3, [0, 2])


async def refusing_the_first(script, keys, **options):
    """Return a handler for records with these keys. The broker refuses its output for the first."""
    await fill(script, keys)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("out", partitions=1, configs=STRICT)
    return Copier({0: [NewRecord("out", b"no key")]}, **options)


@pytest.mark.parametrize("is_batched", [False, True])
@pytest.mark.parametrize("order", ["key", "partition"])
@pytest.mark.parametrize(
    ("errors", "expected"), [({}, [0, 1, 0, 2]), ({1: BadOrder()}, [0, 1, 0, 1, 2])], ids=["running", "retried"]
)
@staged
async def test_the_retry_of_a_refused_output_has_its_lane_to_itself(script, order, is_batched, errors, expected):
    """Record 1 has started by the time that the broker refuses the output of record 0."""

    async def copy_batch(records):
        return [await handler(record) for record in records]

    def repair(failed):
        handler.outputs.pop(failed.record.offset, None)
        handler.errors.pop(failed.record.offset, None)
        return Retry(500)

    handler = await refusing_the_first(script, ["a"] * 3, errors=dict(errors), default=2)
    given = Batched(copy_batch, max_records=1) if is_batched else handler
    await transform(script, given, on_error=repair, concurrency=4, order=order)
    assert (handler.most, handler.started, await numbers()) == (1, expected, [0, 1, 2])


@staged
async def test_a_refusal_is_raised_although_the_next_record_of_its_key_hangs(script):
    handler = await refusing_the_first(script, ["a", "a"], seconds={1: FOREVER})
    with pytest.raises(InvalidRecord):
        await asyncio.wait_for(transform(script, handler, concurrency=4, drain_timeout_ms=0), 120)
    assert handler.cancelled == [1]


@staged
async def test_other_keys_go_on_during_the_retry_of_a_refused_output(script):
    handler = await refusing_the_first(script, ["a", "b", "b", "b"], default=2)
    await transform(script, handler, on_error=lambda _: handler.outputs.clear() or Retry(60_000), concurrency=4)
    assert (handler.started, await numbers()) == ([0, 1, 2, 3, 0], [0, 1, 2, 3])


@staged
async def test_a_refused_output_that_is_not_bad_is_retried_slowly_and_ends_a_run_until_the_end(script):
    await prepare(script, 2, **STRICT)
    handler = Copier({0: [NewRecord("out", b"no key")]})
    with pytest.raises(InvalidRecord):
        await transform(script, handler, on_error=DeadLetters("dead"))
    assert 5 < handler.started.count(0) < 15
    assert await numbers() == await numbers("dead") == []


@pytest.mark.slow
@staged
async def test_a_dead_letter_waits_until_its_topic_takes_it(script):
    await prepare(script, 3)
    handler, consumer = Copier(errors={1: BadOrder()}), new_consumer()
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("late", configs={"max.message.bytes": "100"})
        async with transforming(script, handler, consumer=consumer, on_error=DeadLetters("late", bad=Exception)):
            await asyncio.sleep(60)
            assert handler.started.count(1) < 15
            assert (await numbers(), consumer.status().dead_letters, *consumer.status().problems) == ([0], 0, "handler")
            await admin.alter_configs({ConfigResource.topic("late"): {"max.message.bytes": "1000"}})
            await asyncio.sleep(40)
            assert (await numbers(), await numbers("late"), consumer.status().dead_letters) == ([0, 2], [1], 1)


@staged
async def test_an_outage_of_a_serializers_registry_is_no_error_of_a_record(script):
    class Serializer(PreparedSerializer):
        async def prepare(self, topic, *, is_key):
            if script.loop.now < back_at:
                raise RegistryUnavailable("down")
            return lambda value: value + b"0"

    await prepare(script, 3)
    back_at = script.loop.now + 30
    await transform(script, Copier(), producer=new_producer(script, value_serializer=Serializer()))
    assert await numbers() == [0, 10, 20]


@pytest.mark.slow
@staged
async def test_a_replay_writes_the_outputs_of_each_letter_once(script):
    await prepare(script, 4)
    letters = DeadLetters("dead", bad=BadOrder)
    await transform(script, Copier(errors={1: BadOrder(), 2: BadOrder()}), on_error=letters)
    async with new_consumer() as consumer:
        with pytest.raises(TypeError, match="give `replay` a producer"):
            await consumer.replay(Copier(), letters)
        killed = new_producer(script, "replay")
        silence(script, ApiKey.END_TXN, 5)
        task = asyncio.create_task(consumer.replay(Copier(), letters, producer=killed))
        await asyncio.sleep(3)
        await killed.abandon()
        await asyncio.gather(task, asyncio.sleep(3), return_exceptions=True)
        async with new_producer(script, "another") as producer:
            assert await consumer.replay(Copier(errors={1: BadOrder()}), letters, producer=producer) == (1, 1)
            assert await consumer.replay(Copier(), letters, producer=producer) == (1, 0)
            assert await consumer.replay(Copier(), letters, producer=producer) == (0, 0)
    assert await numbers() == [0, 3, 2, 1]


@staged
async def test_a_replay_does_not_wait_for_buffer_space_to_write_its_first_receipt(script):
    await prepare(script, 1)
    letters = DeadLetters("dead", bad=BadOrder)
    await transform(script, Copier(errors={0: BadOrder()}), on_error=letters)
    async with new_consumer() as consumer, new_producer(script, "replay") as producer, asyncio.timeout(10):
        assert await consumer.replay(Copier({0: None}), letters, producer=producer) == (1, 0)


@pytest.mark.parametrize("result", [NewRecord("out", b""), [NewRecord("out", b"")]], ids=["one", "list"])
@staged
async def test_process_does_not_commit_a_record_whose_outputs_nobody_writes(script, result):
    await prepare(script, 2)
    async with new_consumer() as consumer:
        await consumer.subscribe("t")
        with pytest.raises(TypeError, match="use `transform`"):
            await consumer.process(Copier({0: ["no output"], 1: result}), on_error=lambda _: Skip(), until_end=True)
    assert await committed() == [1]


@pytest.mark.slow
@pytest.mark.parametrize("use", ["send", "transaction", "commit", "transform"])
@staged
async def test_nothing_else_writes_with_the_producer_until_the_call_has_ended(script, use):
    async def handle(record):
        calls = {
            "send": lambda: producer.send("out", b"9"),
            "transaction": producer.begin_transaction,
            "commit": producer.commit_transaction,
            "transform": lambda: new_consumer().transform(Copier(), producer),
        }
        with pytest.raises(RuntimeError, match="`transform` is using this producer"):
            await calls[use]()
        return NewRecord("out", record.value)

    await prepare(script, 2)
    async with new_producer(script) as producer, new_consumer() as consumer:
        await consumer.subscribe("t")
        await consumer.transform(handle, producer, until_end=True)
        async with producer.transaction():
            await producer.enqueue("out", b"2")
    assert await numbers() == [0, 1, 2]


@staged
async def test_a_transaction_that_the_application_has_left_open_is_neither_aborted_nor_committed(script):
    await prepare(script, 1)
    async with new_producer(script) as producer, new_consumer() as consumer:
        await consumer.subscribe("t")
        async with producer.transaction():
            await producer.enqueue("out", b"7")
            with pytest.raises(RuntimeError, match="has an open transaction"):
                await consumer.transform(Copier(), producer, until_end=True)
    assert await numbers() == [7]


def test_a_producer_of_another_cluster_is_refused():
    """Its transactions would store the offsets where the consumer never looks for them."""

    async def run():
        async with (
            running_broker() as one,
            running_broker() as other,
            Consumer(one.address, group="g", isolation_level="read_committed") as consumer,
            Producer(other.address, settings=ProducerSettings(transactional_id="stage")) as producer,
        ):
            with pytest.raises(ValueError, match="a transaction cannot span two"):
                await consumer.transform(Copier(), producer, until_end=True)

    asyncio.run(run())


@pytest.mark.parametrize("setting", ["transactional_id", "isolation_level", "group"])
@staged
async def test_a_missing_setting_is_named(script, setting):
    producer = Producer(PLAIN_ADDRESS) if setting == "transactional_id" else new_producer(script)
    options = {"isolation_level": {"isolation_level": "read_uncommitted"}, "group": {"group": None}}
    async with producer, new_consumer(**options.get(setting, {})) as consumer:
        with pytest.raises(ValueError, match=setting):
            await consumer.transform(Copier(), producer)


@pytest.mark.parametrize("is_done", [True, False])
@staged
async def test_a_future_that_the_handler_has_not_awaited_is_no_empty_result(script, is_done):
    async def handle(record):
        outputs = asyncio.create_task(Copier()(record))
        await asyncio.sleep(is_done)
        return outputs

    await prepare(script, 1)
    with pytest.raises(TypeError, match="has returned a Task"):
        await transform(script, handle)
    assert await committed() == []


@staged
async def test_a_model_that_is_returned_without_its_record_is_named(script):
    class Entry(BaseModel):
        cents: int = 1

    await prepare(script, 1)
    with pytest.raises(TypeError, match="has returned a Entry; expected a list of NewRecord"):
        await transform(script, lambda _: Entry())
    assert await committed() == []


class Failing(PreparedSerializer):
    def __init__(self, error):
        self.error = error

    async def prepare(self, topic, *, is_key):
        raise self.error


@pytest.mark.parametrize("on_error", [lambda _: Skip(), DeadLetters("dead", bad=Exception)], ids=["skip", "letters"])
@pytest.mark.parametrize("error", [RegistryUnavailable, SaslAuthenticationFailed])
@staged
async def test_a_failure_that_says_nothing_about_the_record_ends_a_run_without_on_error(script, error, on_error):
    await prepare(script, 2)
    producer = new_producer(script, value_serializer=Failing(error("down")))
    with pytest.raises(error):
        await transform(script, Copier(), producer=producer, on_error=on_error)
    assert await committed() == await numbers("dead") == []


@staged
async def test_a_schema_that_the_registry_refuses_ends_a_run_until_the_end(script):
    await prepare(script, 1)
    producer = new_producer(script, value_serializer=Failing(RegistryError("incompatible", 409)))
    with pytest.raises(RegistryError):
        async with asyncio.timeout(300):
            await transform(script, Copier(), producer=producer, on_error=DeadLetters("dead"))


@staged
async def test_the_status_forgets_a_registrys_outage_once_no_record_waits_for_it(script):
    await prepare(script, 1)
    serializer, consumer = Failing(RegistryUnavailable("down")), new_consumer()
    async with new_producer(script, value_serializer=serializer) as producer, consumer:
        await consumer.subscribe("t")
        task = asyncio.create_task(consumer.transform(Copier(), producer, on_error=lambda _: Skip()))
        await asyncio.sleep(30)
        assert not consumer.status().is_healthy
        serializer.error = RegistryError("incompatible", 409)
        await asyncio.sleep(5)
        assert consumer.status().is_healthy
    await task


@staged
async def test_a_commit_that_has_succeeded_despite_an_error_is_not_taken_for_an_abort(script, monkeypatch):
    def respond(socket, data):
        header, _ = socket._requests[0]
        if header.api_key == ApiKey.END_TXN:
            monkeypatch.undo()
            data = data[:5] + encode(EndTxnResponse(error_code=UnknownServerError.code), header.api_version)
        on_response(socket, data)

    await prepare(script, 1, kip_890=False)
    on_response = Socket.on_response
    monkeypatch.setattr(Socket, "on_response", respond)
    async with new_consumer() as consumer:
        await consumer.subscribe("t")
        for _ in range(2):
            async with new_producer(script) as producer:
                with suppress(InvalidTxnState):
                    await consumer.transform(Copier(), producer, until_end=True)
    assert (await numbers(), await committed()) == ([0], [1])


@staged
async def test_offsets_that_the_coordinator_denies_end_the_call_and_abort_their_outputs(script, monkeypatch):
    await prepare(script, 1)
    monkeypatch.setattr(OutputWriter, "add_offsets", AsyncMock(side_effect=GroupAuthorizationFailed()))
    async with transforming(script, Copier()) as task:
        await asyncio.sleep(10)
        assert task.done() and isinstance(task.exception(), GroupAuthorizationFailed)
    assert (await numbers(), await numbers(isolation_level="read_uncommitted"), await committed()) == ([], [0], [])


def states_of_one_dict(record):
    row = {}
    for row["line"] in range(3):
        yield NewRecord("out", row)


@pytest.mark.parametrize("handler", [states_of_one_dict, Batched(lambda records: map(states_of_one_dict, records))])
@staged
async def test_each_output_of_a_generator_is_serialized_when_it_is_yielded(script, handler):
    await prepare(script, 1)
    await transform(script, handler, producer=new_producer(script, value_serializer=json.dumps))
    assert [json.loads(record.value)["line"] for record in await read()] == [0, 1, 2]


class SlowToPrepare(PreparedSerializer):
    async def prepare(self, topic, *, is_key):
        await asyncio.sleep(1)
        return json.dumps


@pytest.mark.parametrize("serializer", [json.dumps, SlowToPrepare()], ids=["topic", "schema"])
@pytest.mark.parametrize("is_batched", [False, True])
@staged
async def test_no_other_handler_runs_while_a_generator_is_suspended(script, serializer, is_batched):
    """It may hold a lock, or use shared state, when its first output has to wait."""
    running, row = [], {"numbers": []}

    def outputs(records):
        running.append(records)
        for record in records:
            row["numbers"][:] = record.offset, len(running)
            yield NewRecord("out", row, key=memoryview(b"cannot be copied"))
        running.pop()

    await prepare(script, 8)
    handler = Batched(outputs, max_records=2) if is_batched else lambda record: outputs([record])
    await transform(script, handler, producer=new_producer(script, value_serializer=serializer), concurrency=4)
    assert [json.loads(record.value)["numbers"] for record in await read()] == [[offset, 1] for offset in range(8)]


@staged
async def test_an_output_that_waits_for_its_schema_keeps_its_headers_and_its_time(script):
    def handler(record):
        headers = {}
        for value, headers["step"] in ((1, b"set"), (None, b"delete")):
            yield NewRecord("out", value, key=b"k", headers=headers.items())

    await prepare(script, 1)
    await transform(script, handler, producer=new_producer(script, value_serializer=SlowToPrepare()))
    value, tombstone = await read()
    assert dict(value.headers) == {"step": b"set"}
    assert value.timestamp_ms <= tombstone.timestamp_ms


@pytest.mark.parametrize("output", [NewRecord("out", {1}), NewRecord("missing", 1), "no record"])
@staged
async def test_a_generators_own_error_comes_before_that_of_an_output(script, output):
    def handler(record):
        yield output
        raise BadOrder

    await prepare(script, 1)
    producer = new_producer(script, value_serializer=json.dumps)
    await transform(script, handler, producer=producer, on_error=DeadLetters("dead", bad=BadOrder))
    assert await numbers("dead") == [0]


@pytest.mark.parametrize("arrivals", [1, 2])
@staged
async def test_finished_outputs_are_kept_if_a_rebalance_gives_their_partition_back(script, arrivals):
    await fill(script, ["slow"] * 40 + distinct(20))
    await script.fill("out", 0)
    await script.fill("idle", 0)
    handler = Copier(seconds=dict.fromkeys(range(40), 1), errors={50: BadOrder()})
    async with transforming(script, handler, concurrency=30, on_error=DeadLetters("out", bad=BadOrder)):
        for _ in range(arrivals):
            async with new_consumer(enable_auto_commit=True) as other:
                await other.subscribe("idle")
                await other.next_record(6000)
        assert 0 < (await committed())[-1] < 40
        await asyncio.sleep(60)
    assert (sorted(handler.started), await numbers()) == ([*range(60)], [*range(60)])


class BatchCopier:
    """Returns each value for the topic `out`, or what `outputs` says for an offset."""

    def __init__(self, outputs=None):
        self.outputs, self.calls = outputs or {}, []

    async def __call__(self, records):
        self.calls.append([record.offset for record in records])
        return [self.outputs.get(record.offset, NewRecord("out", record.value)) for record in records]


@staged
async def test_a_batch_has_one_entry_of_any_kind_for_each_record(script):
    await prepare(script, 5)
    handler = BatchCopier({0: None, 1: [], 3: [NewRecord("out", b"7"), NewRecord("out", b"8")]})
    await transform(script, Batched(handler, max_records=4))
    assert (handler.calls, await numbers(), await committed()) == ([[0, 1, 2, 3], [4]], [2, 7, 8, 4], [5])


@pytest.mark.parametrize("surplus", [None, -1, 1])
@staged
async def test_nothing_of_a_batch_with_the_wrong_number_of_entries_is_written(script, surplus):
    def handle(records):
        return None if surplus is None else [NewRecord("out", b"1")] * (len(records) + surplus)

    await prepare(script, 3)
    with pytest.raises(ValueError, match="for a batch of 3 records"):
        await transform(script, Batched(handle))
    await transform(script, Batched(handle), on_error=lambda _: Skip())
    assert (await numbers(isolation_level="read_uncommitted"), await committed()) == ([], [3])


def sort_and_copy(records):
    records.sort(key=lambda record: -record.offset)
    return [NewRecord("out", record.value) for record in records]


def pop_and_copy(records):
    while records:
        yield NewRecord("out", records.pop().value)


@pytest.mark.parametrize("handler", [sort_and_copy, pop_and_copy])
@staged
async def test_nothing_is_written_for_a_handler_that_changes_its_list(script, handler):
    """Its entries would be committed with other records than their own."""
    await prepare(script, 3)
    with pytest.raises(ValueError, match="has changed its list"):
        await transform(script, Batched(handler))
    assert (await numbers(isolation_level="read_uncommitted"), await committed()) == ([], [])


@staged
async def test_a_replay_notices_that_the_handler_has_changed_its_list(script):
    """The error is listed as bad, so the batch is split until sorting changes nothing."""
    await prepare(script, 3)
    policy = DeadLetters("dead", bad=ValueError)
    await transform(script, Copier(errors=dict.fromkeys(range(3), ValueError())), on_error=policy)
    async with new_producer(script) as producer, new_consumer() as consumer:
        assert await consumer.replay(Batched(sort_and_copy), policy, producer=producer) == (3, 0)
    assert await numbers() == [0, 1, 2]


@pytest.mark.parametrize("value", [object(), b"x" * 5000], ids=["unserializable", "too-large"])
@staged
async def test_a_refused_output_of_a_batch_costs_only_its_record(script, value):
    await prepare(script, 6, **{"max.message.bytes": "2000"})
    handler = BatchCopier({2: [NewRecord("out", b"9"), NewRecord("out", value)]})
    await transform(script, Batched(handler), on_error=DeadLetters("dead", bad=(TypeError, MessageTooLarge)))
    assert (handler.calls, await numbers(), await numbers("dead")) == ([[*range(6)]], [0, 1, 3, 4, 5], [2])


@staged
async def test_an_output_that_is_refused_after_the_wait_for_its_schema_costs_only_its_record(script):
    await prepare(script, 3)
    handler = BatchCopier({0: NewRecord("out", 0), 1: NewRecord("out", {1}), 2: NewRecord("out", 2)})
    producer = new_producer(script, value_serializer=SlowToPrepare())
    await transform(script, Batched(handler), producer=producer, on_error=DeadLetters("dead", bad=TypeError))
    assert (handler.calls, await numbers(), await numbers("dead")) == ([[0, 1, 2]], [0, 2], [1])


@staged
async def test_the_later_records_of_a_key_wait_for_the_retry_of_a_refused_one_of_their_batch(script):
    def repair(failed):
        handler.outputs.clear()
        return Retry()

    await fill(script, ["a", "b", "a", "b"])
    await script.fill("out", 0)
    handler = BatchCopier({0: NewRecord("out", object())})
    await transform(script, Batched(handler), on_error=repair)
    assert (handler.calls, await numbers()) == ([[0, 1, 2, 3], [0], [2]], [0, 1, 2, 3])


@staged
async def test_process_refuses_the_outputs_of_a_batch(script):
    await prepare(script, 2)
    async with new_consumer() as consumer:
        await consumer.subscribe("t")
        with pytest.raises(TypeError, match="use `transform`"):
            await consumer.process(Batched(lambda records: [[NewRecord("out", b"")] for _ in records]))


@pytest.mark.parametrize("handler", [Copier(), Batched(BatchCopier())], ids=["plain", "batched"])
@staged
async def test_a_serializer_that_raises_stop_iteration_fails_its_record(script, handler):
    await prepare(script, 1)
    with pytest.raises(RuntimeError, match="a serializer has raised StopIteration"):
        await transform(script, handler, producer=new_producer(script, value_serializer=lambda _: next(iter(()))))
    assert await committed() == []
