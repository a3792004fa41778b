"""`Consumer.replay`, on simulated time. `test_process_threads.py` has the blocking consumer."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from ottla.client import Admin, Consumer, DeadLetters, Producer, ProducerSettings
from ottla.client.admin.configs import ConfigResource
from ottla.client.errors import ClientClosed
from ottla.client.worker.letters.letter_format import REPLAYED, letter_id
from ottla.client.worker.replay import Replay
from ottla.common.protocol.apis import ApiKey
from ottla.errors import GroupIdNotFound, MessageTooLarge, RequestTimedOut, UnknownTopicOrPartition
from tests.client.worker.processing import T0, Handler, committed, dead_letters, distinct, fill, process, processing
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.process import Bug
from tests.simulation.applications.scripted import staged


class BadOrder(Exception):
    pass


POLICY = DeadLetters("dead", bad=BadOrder)


def member(group="g", **options):
    return Consumer(PLAIN_ADDRESS, group=group, clock=asyncio.get_running_loop(), **options)


def refuse(record):
    raise BadOrder


async def reject(script, count, groups=("g",)):
    """Make a letter of each of `count` records, for each group."""
    await fill(script, distinct(count))
    await script.fill("dead", 0)
    for group in groups:
        await process(member(group, auto_offset_reset="earliest"), refuse, on_error=POLICY)
    script.warnings.clear()


async def replay(handler, group="g", **options):
    async with member(group) as consumer:
        return await consumer.replay(handler, POLICY, **options)


async def replayed(group="g"):
    handler = Handler()
    await replay(handler, group)
    return handler.finished


def letter_headers(offset, timestamp=5):
    """As release 0.8.0 wrote them."""
    facts = {"origin": f"t-0@{offset}", "timestamp": str(timestamp), "group": "g", "error": "BadOrder"}
    return {f"ottla.dead.{name}": text for name, text in facts.items()}


@staged
async def test_each_letter_of_the_group_is_handled_until_it_has_passed_once(script):
    await reject(script, 3, groups=("mail", "g"))
    handler = Handler(errors={1: BadOrder()})
    assert (await replay(handler), handler.started) == ((2, 1), [0, 1, 2])
    assert ["dead-0@4 is still bad" in warning for warning in script.warnings] == [True]
    assert [await replayed(), await replayed(), await replayed("mail")] == [[1], [], [0, 1, 2]]
    assert (script.sockets, await committed()) == ([], [3])  # no offset in the dead-letter topic


@staged
async def test_the_handler_gets_the_record_that_failed_and_one_that_cannot_be_decoded_stays(script):
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("dead", b"tea", headers=letter_headers(6))
        await producer.enqueue("dead", b"12", key=b"k", headers=letter_headers(7))
        await producer.enqueue("dead", None, headers={**letter_headers(8, "soon"), "ottla.dead.origin": b"\xff"})
    records = []
    async with member(key_deserializer=bytes.decode, value_deserializer=int) as consumer:
        assert await consumer.replay(records.append, DeadLetters("dead", retry_undecodable=True)) == (2, 1)
    assert records[0][:6] == ("t", 0, 7, 5, "k", 12)
    assert (records[1].topic, records[1].offset, records[1].value) == ("dead", 2, None)


@staged
async def test_a_record_that_was_stored_twice_is_handled_once_but_a_reused_offset_is_another_record(script):
    await script.fill("dead", 0, partitions=2)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for partition, timestamp in [(0, 5), (1, 5), (0, 5), (0, 6)]:
            await producer.enqueue("dead", b"tea", partition=partition, headers=letter_headers(1, timestamp))
    assert [await replayed(), await replayed()] == [[1, 1], []]


@pytest.mark.slow
@pytest.mark.parametrize("is_transactional", [False, True])
@pytest.mark.parametrize("expired", [0, 1])
@staged
async def test_a_copy_stays_finished_when_retention_deletes_the_other_partition(script, expired, is_transactional):
    """A crash has stored a record twice, and without a key it has gone to two partitions."""
    await script.fill("dead", 0, partitions=2)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for partition in (0, 1):
            await producer.enqueue("dead", b"tea", partition=partition, headers=letter_headers(1))
    settings = ProducerSettings(transactional_id="replay")
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        assert await replay(Handler(), producer=producer if is_transactional else None) == (1, 0)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.delete_records({("dead", expired): -1})
    assert await replayed() == []


@pytest.mark.parametrize("partition", [0, 1])
@staged
async def test_a_record_that_fails_again_after_its_replay_is_handled_again(script, partition):
    """Its group has been moved back, to handle all records again."""
    await script.fill("dead", 0, partitions=2)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for number in (0, partition):
            await producer.send_and_wait("dead", b"tea", partition=number, headers=letter_headers(1))
            assert [await replayed(), await replayed()] == [[1], []]


@staged
async def test_a_receipt_finishes_its_letter_although_the_workers_clock_is_ahead(script):
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("dead", b"tea", headers=letter_headers(1), timestamp_ms=script.loop.wall_ms() + 600_000)
    assert [await replayed(), await replayed()] == [[1], []]


@staged
async def test_aborted_letters_are_left_out_and_an_open_transaction_hides_no_receipt(script):
    await reject(script, 1)
    settings = ProducerSettings(transactional_id="stage")
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as stage:
        for offset, end in [(1, stage.abort_transaction), (2, stage.commit_transaction)]:
            await stage.begin_transaction()
            await stage.send_and_wait("dead", b"", headers=letter_headers(offset))
            assert await replayed() == ([0] if offset == 1 else [])
            assert await replayed() == []
            await end()
            await asyncio.sleep(1)
    assert await replayed() == [2]


@asynccontextmanager
async def transactional(script, name, **settings):
    """The producer is not started, since that would already abort its predecessor's transaction."""
    settings = ProducerSettings(transactional_id=name, **settings)
    producer = Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop)
    try:
        yield producer
    finally:
        await producer.close()


async def store_letter(script, offset, partition):
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("dead", b"tea", partition=partition, headers=letter_headers(offset))


@pytest.mark.parametrize("partition", [0, 1, 2])
@staged
async def test_with_a_producer_a_replay_waits_for_an_open_transaction_in_any_partition(script, partition):
    """The transaction begins during the first replay, and so hides that one's receipt from the second."""

    async def open_transaction(record):
        await stage.begin_transaction()
        await stage.send_and_wait("dead", b"", partition=partition, headers=letter_headers(2))

    await script.fill("dead", 0, partitions=3)
    await store_letter(script, 1, partition)
    handler = Handler()
    async with transactional(script, "stage") as stage, transactional(script, "replay") as producer:
        assert await replay(open_transaction, producer=producer) == (1, 0)
        second = asyncio.create_task(replay(handler, producer=producer))
        await asyncio.sleep(5)
        assert (second.done(), handler.started) == (False, [])
        await stage.commit_transaction()
        assert (await second, handler.started) == ((1, 0), [2])


@pytest.mark.parametrize("is_stopped", [False, True])
@staged
async def test_the_wait_for_a_transaction_ends_at_a_stop_or_with_an_error(script, is_stopped):
    await script.fill("dead", 0, partitions=2)
    await store_letter(script, 1, 0)
    handler, consumer = Handler(), member()
    async with transactional(script, "stage", transaction_timeout_ms=600_000) as stage, consumer:
        await stage.begin_transaction()
        await stage.send_and_wait("dead", b"", partition=1, headers=letter_headers(2))
        async with transactional(script, "replay") as producer:
            task = asyncio.create_task(consumer.replay(handler, POLICY, producer=producer))
            await asyncio.sleep(5)
            if is_stopped:
                async with asyncio.timeout(1):
                    await consumer.close()
                assert await task == (0, 1)
            else:
                with pytest.raises(RequestTimedOut, match="a transaction has been open in dead for 90 s"):
                    await task
        await stage.abort_transaction()
    assert handler.started == []


@staged
async def test_a_replay_aborts_the_receipt_of_a_killed_one_and_does_not_count_it(script):
    await script.fill("dead", 0, partitions=2)
    await store_letter(script, 1, 1)
    network, handler = script.stage.network, Handler()
    network.is_silent = lambda _, api_key: api_key == ApiKey.END_TXN
    async with transactional(script, "replay", transaction_timeout_ms=600_000) as killed:
        task = asyncio.create_task(replay(handler, producer=killed))
        await asyncio.sleep(5)
        await killed.abandon()
        await asyncio.gather(task, return_exceptions=True)
    network.heal()
    async with transactional(script, "replay") as producer, asyncio.timeout(10):
        assert [await replay(handler, producer=producer) for _ in range(2)] == [(1, 0), (0, 0)]
    assert handler.finished == [1, 1]


@staged
async def test_a_copy_that_arrives_after_the_receipt_is_finished_if_it_is_older(script):
    """An outage of its partition has delayed it."""
    await script.fill("dead", 0, partitions=2)
    timestamp_ms = script.loop.wall_ms()
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for partition, expected in [(0, [1]), (1, [])]:
            options = {"partition": partition, "headers": letter_headers(1), "timestamp_ms": timestamp_ms}
            await producer.send_and_wait("dead", b"tea", **options)
            assert await replayed() == expected


@staged
async def test_a_replay_runs_beside_a_worker_and_leaves_later_letters_to_the_next(script):
    async def handle(record):
        await script.append("t", 1)
        await asyncio.sleep(5)

    await reject(script, 2)
    worker = member()
    async with processing(worker, refuse, on_error=POLICY):
        assert (await worker.replay(handle, POLICY), worker.assignment) == ((2, 0), [T0])
        assert await replayed() == [2, 3]


@staged
async def test_a_handler_that_commits_its_record_does_not_move_the_group_back(script):
    async def handle(record):
        if record.offset > 0:
            raise BadOrder
        await consumer.commit({T0: record.offset + 1})
        with pytest.raises(ValueError, match="move the group back"):
            consumer.group_metadata()

    await reject(script, 3)
    async with member() as consumer:
        assert (await consumer.replay(handle, POLICY), await committed()) == ((1, 2), [3])


@pytest.mark.slow
@staged
async def test_an_outage_is_outlasted_and_a_bug_is_raised(script, caplog):
    caplog.set_level("ERROR", "ottla.client.worker.letters.writer")  # the simulation fails at a logged bug

    def handle(record):
        if record.offset == 1:
            raise AttributeError("vaule")
        if script.loop.now < recovery:
            raise Bug

    await reject(script, 2)
    recovery = script.loop.now + 300
    with pytest.raises(AttributeError):
        await replay(handle, order="partition")
    assert await replayed() == [1]


@staged
async def test_a_receipt_that_is_refused_ends_the_replay_without_running_the_handler_again(script):
    await reject(script, 3)
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs({ConfigResource.topic("dead"): {"max.message.bytes": "70"}})
    handler = Handler()
    with pytest.raises(MessageTooLarge, match="receipt of dead letter dead-0@0"):
        await replay(handler)
    assert handler.started == [0]


@pytest.mark.parametrize("closer", ["handler", "task"])
@staged
async def test_closing_the_consumer_finishes_the_running_letter_and_no_other(script, closer):
    async def handle(record):
        closing.append(asyncio.create_task(consumer.close()) if closer == "task" else await consumer.close())
        await asyncio.sleep(1)

    await reject(script, 3)
    consumer, closing = member(), []
    assert await consumer.replay(handle, POLICY) == (1, 2)
    assert (script.sockets, await replayed()) == ([], [1, 2])


@pytest.mark.parametrize("is_transactional", [False, True])
@staged
async def test_a_stop_counts_the_letters_that_the_replay_has_not_read_yet(script, is_transactional):
    await script.fill("dead", 0, partitions=3)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        for offset in range(30):
            await producer.enqueue("dead", b"tea", partition=offset % 3, headers=letter_headers(offset))

    async def handle(_):
        await consumer.close()

    async with transactional(script, "replay") as producer:
        options = {"producer": producer if is_transactional else None, "max_pending_records": 2}
        for left in (29, 28):
            consumer = member()
            assert await consumer.replay(handle, POLICY, **options) == (1, left)


@staged
async def test_a_replay_that_is_stopped_before_it_has_counted_does_not_report_that_nothing_is_left(script):
    await reject(script, 3)
    script.stage.network.is_silent = lambda _, api_key: api_key == ApiKey.FETCH
    consumer = member()
    task = asyncio.create_task(consumer.replay(Handler(), POLICY))
    await asyncio.sleep(3)
    await consumer.close()
    assert await task == (0, 1)
    assert await consumer.replay(Handler(), POLICY) == (0, 1)  # a stop signal may also precede the call


@staged
async def test_a_loop_that_replays_until_no_letter_is_left_does_not_spin_after_a_stop(script):
    consumer = member()
    await consumer.close()
    for policy in (POLICY, DeadLetters("other.dead")):
        assert (await consumer.replay(Handler(), policy)).unfinished
    with pytest.raises(ClientClosed, match="cannot replay dead"):
        await consumer.replay(Handler(), POLICY)


@staged
async def test_a_letter_behind_an_open_transaction_is_unfinished_and_an_aborted_one_is_not(script):
    await script.fill("dead", 0)
    async with transactional(script, "stage") as stage:
        await stage.begin_transaction()
        await stage.send_and_wait("dead", b"", headers=letter_headers(1))
        await store_letter(script, 2, 0)
        assert await replay(Handler()) == (0, 2)
        await stage.abort_transaction()
    await asyncio.sleep(1)
    assert [await replay(Handler()), await replay(Handler())] == [(1, 0), (0, 0)]


async def store_aborted(script, headers):
    async with transactional(script, "killed") as killed:
        await killed.begin_transaction()
        await killed.send_and_wait("dead", b"", headers=headers)
        await killed.abort_transaction()
    await asyncio.sleep(1)


@staged
async def test_an_aborted_receipt_finishes_no_letter_for_a_replay_without_a_producer(script):
    await reject(script, 1)
    (letter,) = await dead_letters()
    await store_aborted(script, {REPLAYED: letter_id(letter)})
    assert await replayed() == [0]


@pytest.mark.parametrize("aborted", ["receipt", "letter"])
@staged
async def test_a_later_open_transaction_does_not_bring_an_aborted_record_back(script, aborted):
    """The replay reads uncommitted records only from the open transaction on."""
    await reject(script, 1)
    (letter,) = await dead_letters()
    await store_aborted(script, {REPLAYED: letter_id(letter)} if aborted == "receipt" else letter_headers(1))
    handler = Handler()
    async with transactional(script, "stage") as stage:
        await stage.begin_transaction()
        await stage.send_and_wait("dead", b"", headers=letter_headers(2))
        assert (await replay(handler), handler.finished) == ((1, 1), [0])
        await stage.abort_transaction()


@pytest.mark.parametrize("ending", ["commit", "abort"])
@staged
async def test_a_transaction_that_ends_after_the_committed_read_hides_no_receipt(script, monkeypatch, ending):
    """The first letter's receipt lies behind the transaction, so the committed read has not seen it."""

    async def end_transaction_and_read(*arguments):
        await getattr(stage, f"{ending}_transaction")()
        await asyncio.sleep(1)
        await read_behind(*arguments)

    await reject(script, 1)
    read_behind = Replay._read_behind_open_transactions
    async with transactional(script, "stage") as stage:
        await stage.begin_transaction()
        await stage.send_and_wait("dead", b"", headers=letter_headers(2))
        assert await replayed() == [0]
        monkeypatch.setattr(Replay, "_read_behind_open_transactions", end_transaction_and_read)
        assert await replayed() == ([2] if ending == "commit" else [])


@pytest.mark.slow
@staged
async def test_a_stop_at_any_moment_repeats_no_letter_and_hides_none(script):
    await reject(script, 2)
    handler = Handler(default=0.001)
    for number in range(25):
        consumer = member()
        task = asyncio.create_task(consumer.replay(handler, POLICY))
        await asyncio.sleep(number**2 / 5000)
        await consumer.close()
        result = await task
        assert result.unfinished > 0 or len(handler.finished) == 2
    assert (handler.started, script.sockets, script.warnings) == ([0, 1], [], [])


@staged
async def test_a_stop_in_an_outage_waits_for_a_receipt_only_until_the_drain_timeout(script):
    def begin_outage(_):
        script.stage.network.is_silent = lambda _, api_key: api_key == ApiKey.PRODUCE

    await reject(script, 2)
    consumer = member()
    task = asyncio.create_task(consumer.replay(begin_outage, POLICY, drain_timeout_ms=5000))
    await asyncio.sleep(3)
    async with asyncio.timeout(6):
        await consumer.close()
    assert (await task, script.sockets) == ((0, 2), [])
    assert "abandoned 1 handlers" in script.warnings[0]


@staged
async def test_a_cancelled_handler_gets_no_receipt_even_if_it_returns(script):
    async def handle(record):
        task.cancel()
        await asyncio.gather(asyncio.sleep(5), return_exceptions=True)

    async def swallow(record):
        try:
            await handle(record)
        except asyncio.CancelledError:
            return

    await reject(script, 1)
    task = asyncio.create_task(replay(swallow))
    await asyncio.wait([task])
    assert (task.cancelled(), script.sockets, await replayed()) == (True, [], [0])


@staged
async def test_a_handler_whose_body_has_not_run_gets_no_receipt(script):
    def handle(record):
        yield

    await reject(script, 1)
    with pytest.raises(TypeError, match="without `yield`"):
        await replay(handle)
    assert await replayed() == [0]


@staged
async def test_process_gives_no_receipt_to_a_handler(script):
    await reject(script, 2)
    await replayed()
    for group, on_error in [("audit", None), ("g", POLICY)]:
        handler = Handler()
        async with member(group, auto_offset_reset="earliest", value_deserializer=int) as consumer:
            await consumer.subscribe("dead")
            await consumer.process(handler, on_error=on_error, until_end=True)
        assert (handler.finished, script.warnings) == ([0, 1], [])


@staged
async def test_a_replay_with_a_wrong_name_raises_instead_of_finding_nothing(script):
    with pytest.raises(UnknownTopicOrPartition, match="'dead' does not exist"):
        await replayed()
    await script.fill("dead", 1)
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await producer.enqueue("dead", b"", headers=letter_headers(0))
    for group, error in ((None, ValueError), ("gx", GroupIdNotFound)):
        with pytest.raises(error, match="the workers' group, such as 'g'"):
            await replayed(group)
    assert await replayed() == [0]
    (stranger,) = script.warnings
    assert "dead-0@0" in stranger


@staged
async def test_a_group_without_letters_in_a_shared_topic_gets_no_warning(script):
    await reject(script, 1, groups=("g", "mail"))
    assert ([await replayed(), await replayed()], script.warnings) == ([[0], []], [])
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.groups.commit("audit", {T0: 0})
    assert (await replayed("audit"), script.warnings) == ([], [])
