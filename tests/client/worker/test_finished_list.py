"""The next owner of a partition skips the records that `process` has finished, and never any other."""

import asyncio
import random
from unittest.mock import patch

import pytest

from ottla.client import (
    Admin,
    Consumer,
    FetchSettings,
    OffsetAndMetadata,
    Producer,
    ProducerSettings,
    RebalanceListener,
    Retry,
    Skip,
)
from ottla.client.consumer import commit_sender
from ottla.client.consumer.finished_list import (
    MAX_LENGTH,
    PREFIX,
    CommitPlace,
    FinishedRun,
    Inheritance,
    decode,
    encode,
)
from ottla.errors import InvalidCommitOffsetSize, UnknownServerError
from ottla.model import ZERO_TOPIC_ID, IsolationLevel
from tests.client.worker.processing import (
    FOREVER,
    PROTOCOLS,
    T0,
    Handler,
    committed,
    distinct,
    fill,
    member,
    process,
    processing,
)
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

PLACE = CommitPlace("g", b"1" * 16, 0, 10)
RUNS = [FinishedRun(11, 14, 2, 500), FinishedRun(20, 21, 2, 500), FinishedRun(21, 1 << 40, 3, 500)]

# ---- the text


def test_runs_are_read_as_they_were_written():
    assert decode(PLACE, encode(PLACE, RUNS)) == RUNS


@pytest.mark.parametrize("other", [{"group_id": "h"}, {"topic_id": b"2" * 16}, {"partition": 1}, {"offset": 9}])
def test_a_text_is_valid_only_for_its_own_commit(other):
    assert decode(PLACE._replace(**other), encode(PLACE, RUNS)) == []


def test_foreign_and_damaged_text_names_no_record():
    text = encode(PLACE, RUNS)
    cut = [text[:length] for length in range(len(text.rstrip("=")))]
    changed = [text[:index] + chr(ord(text[index]) ^ 1) + text[index + 1 :] for index in range(len(text) - 4)]
    assert not any(decode(PLACE, one) for one in ["AgAAAYbJ", PREFIX + "é", *cut, *changed])


def test_a_topic_without_an_id_gets_no_text():
    assert encode(PLACE._replace(topic_id=ZERO_TOPIC_ID), RUNS) == ""


@pytest.mark.parametrize(("records", "fits"), [(10_000, True), (50_000, False)])
def test_the_default_window_fits_in_any_pattern_and_a_longer_one_loses_its_end(records, fits):
    generator, runs, position = random.Random(0), [], PLACE.offset
    while position < records:
        gap, length = (1 + int(generator.expovariate(0.69)) for _ in range(2))  # as if each record tossed a coin
        runs.append(FinishedRun(position + gap, position := position + gap + length, 0, 0))
    text = encode(PLACE, runs)
    kept = decode(PLACE, text)
    assert (len(text) <= MAX_LENGTH, kept == runs) == (True, fits)
    assert kept == runs[: len(kept)] != []


@pytest.mark.parametrize(("leader_epoch", "timestamp_ms"), [(1, 500), (3, 500), (-1, 500), (2, 501)])
def test_a_replaced_record_is_not_skipped_and_neither_is_any_later_one(leader_epoch, timestamp_ms):
    inheritance = Inheritance(RUNS)
    assert [inheritance.claim(offset, 2, 500) for offset in (10, 11)] == [False, True]
    assert not inheritance.claim(12, leader_epoch, timestamp_ms)
    assert not inheritance.claim(20, 2, 500)


# ---- between owners


async def leave_unfinished(consumer, stuck=(1, 3), **options):
    handler = Handler(dict.fromkeys(stuck, FOREVER), default=0)
    async with processing(consumer, handler, concurrency=8, drain_timeout_ms=0, **options):
        await asyncio.sleep(1)
    return handler.started


async def handled_by(consumer):
    handler = Handler()
    await process(consumer, handler)
    return handler.started


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
@staged
async def test_a_rolling_deployment_repeats_no_record_behind_a_busy_key(script, protocol):
    await fill(script, ["busy" if number % 2 else str(number) for number in range(400)], partitions=3)
    finished = []

    async def handle(record):
        await asyncio.sleep(1 if record.key == b"busy" else 0.01)
        finished.append((record.partition, record.offset))

    async def start():
        consumer = script.consumer(protocol)
        await consumer.subscribe("t")
        return consumer, asyncio.create_task(consumer.process(handle, concurrency=8))

    workers = [await start() for _ in range(3)]
    for _ in range(3):
        await asyncio.sleep(20)
        workers.append(await start())
        await asyncio.sleep(20)
        await workers.pop(0)[0].close()
    assert len(finished) < 1200
    await asyncio.sleep(200)
    for consumer, task in workers:
        await consumer.close()
        await task
    assert sorted(finished) == [(partition, offset) for partition in range(3) for offset in range(400)]
    assert (await committed(), script.warnings) == ([400] * 3, [])


@staged
async def test_an_owner_passes_on_what_it_has_inherited_and_not_read_yet(script):
    await fill(script, distinct(8))
    await leave_unfinished(member(), (1, 3, 6))
    assert await leave_unfinished(member(), (3,), max_pending_records=2) == [1, 3]
    assert await handled_by(member()) == [3, 6]
    assert await committed() == [8]


@staged
async def test_a_partition_that_is_assigned_by_hand_inherits_too(script):
    await fill(script, distinct(6))
    await leave_unfinished(member())
    handler = Handler()
    async with member() as consumer:
        await consumer.assign([T0])
        await consumer.process(handler, until_end=True)
    assert handler.started == [1, 3]


@staged
async def test_a_second_call_skips_what_the_first_has_finished(script):
    await fill(script, distinct(4))
    first, second = Handler({1: 5}, {1: ValueError()}), Handler()
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest") as consumer:
        await consumer.assign([T0])
        with pytest.raises(ValueError, match="offset 1"):
            await consumer.process(first, concurrency=4)
        await consumer.process(second, until_end=True)
    assert second.started == [1]


@pytest.mark.parametrize("polls", [0, 1])
@staged
async def test_a_member_that_polls_gets_every_record_and_voids_the_list_by_moving(script, polls):
    await fill(script, distinct(6))
    await leave_unfinished(member())
    async with member(enable_auto_commit=True) as consumer:
        await consumer.assign([T0])
        assert [(await consumer.next_record()).offset for _ in range(2 * polls)] == [1, 2][: 2 * polls]
        await consumer.commit()
    assert await handled_by(member()) == ([3, 4, 5] if polls else [1, 3])


@pytest.mark.slow
@pytest.mark.parametrize(("offset", "keeps_text"), [(1, False), (0, True), (1, True), (2, True)])
@staged
async def test_a_reset_voids_the_list(script, offset, keeps_text):
    await fill(script, distinct(6))
    await leave_unfinished(member())
    async with Admin(PLAIN_ADDRESS) as admin:
        text = (await admin.groups.committed("g"))[T0].metadata
        await admin.groups.commit("g", {T0: OffsetAndMetadata(offset, metadata=text * keeps_text)})
    assert await handled_by(member()) == list(range(offset, 6))


@pytest.mark.parametrize("seek", [lambda one: one.seek(T0, 1), Consumer.seek_to_committed])
@staged
async def test_a_seek_to_the_same_offset_voids_the_list_for_the_next_owner_too(script, seek):
    class Listener(RebalanceListener):
        def on_assigned(self, partitions):
            return seek(consumer)

    await fill(script, distinct(6))
    await leave_unfinished(member())
    consumer = member()
    assert await leave_unfinished(consumer, range(6), listener=Listener()) == [1, 2, 3, 4, 5]
    assert await handled_by(member()) == [1, 2, 3, 4, 5]


@staged
async def test_a_recreated_topic_voids_the_list_even_if_the_offsets_are_restored(script):
    await fill(script, distinct(6))
    await leave_unfinished(member())
    async with Admin(PLAIN_ADDRESS) as admin:
        saved = await admin.groups.committed("g")
        await admin.delete_topics(["t"])
        await fill(script, distinct(6))
        await admin.groups.commit("g", saved)
    assert await handled_by(member()) == [1, 2, 3, 4, 5]


@staged
async def test_a_broker_that_refuses_the_list_still_gets_the_offset(script):
    await script.world.machine.stop()
    script.world.settings["offset.metadata.max.bytes"] = 10
    assert await script.world.machine.start() is None
    await fill(script, distinct(6))
    async with processing(member(), Handler({1: FOREVER}, default=10), concurrency=2, drain_timeout_ms=0):
        await asyncio.sleep(60)
    assert sum("offset.metadata.max.bytes" in warning for warning in script.warnings) == 1
    assert not any("commit failed" in warning for warning in script.warnings)
    assert await handled_by(member()) == [1, 2, 3, 4, 5]


@staged
async def test_the_list_does_not_count_as_progress_of_an_idle_member(script):
    await fill(script, distinct(6))
    consumer = member(settings=FetchSettings(fetch_max_wait_ms=5000))
    async with processing(consumer, Handler({1: FOREVER}), concurrency=8, drain_timeout_ms=0):
        await asyncio.sleep(50)
        assert consumer.status().seconds_since_commit > 40


@pytest.mark.parametrize("refusal", [InvalidCommitOffsetSize, UnknownServerError])
@staged
async def test_a_commit_that_the_lists_make_too_large_is_sent_without_them(script, refusal):
    async def refuse_lists(link, offsets, *arguments):
        if any(one.metadata for one in offsets.values()):
            return dict.fromkeys(offsets, refusal())
        return await commit_offsets(link, offsets, *arguments)

    await fill(script, distinct(6))
    commit_offsets = commit_sender.commit_offsets
    with patch.object(commit_sender, "commit_offsets", refuse_lists):
        await leave_unfinished(member())
    assert await committed() == [1]


@staged
async def test_a_skipped_record_is_listed_and_one_that_awaits_a_retry_is_not(script):
    def decide(failed):
        return Skip() if failed.record.offset == 2 else Retry(delay_ms=FOREVER)

    await fill(script, distinct(5))
    handler = Handler(errors=dict.fromkeys((1, 2, 3), ValueError()), default=0)
    async with processing(member(), handler, on_error=decide):
        await asyncio.sleep(1)
    assert await handled_by(member()) == [1, 3]


@staged
async def test_markers_and_aborted_records_do_not_shift_the_list(script):
    await script.fill("t", 0)
    settings = ProducerSettings(transactional_id="writer")
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        for end in ("commit", "abort", "commit", "commit"):  # two records and a marker each
            await producer.begin_transaction()
            for _ in range(2):
                await producer.send_and_wait("t", b"")
            await getattr(producer, f"{end}_transaction")()
    await leave_unfinished(member(isolation_level=IsolationLevel.READ_COMMITTED), (0, 7, 9))
    assert await handled_by(member(isolation_level=IsolationLevel.READ_COMMITTED)) == [0, 7, 9]


@staged
async def test_the_list_is_not_shifted_when_its_first_records_are_deleted(script):
    await fill(script, distinct(8))
    await leave_unfinished(member(), (1, 3, 6))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.delete_records({T0: 2})
    assert {3, 6} <= set(await handled_by(member()))


# ---- the application's own metadata


@staged
async def test_a_consumer_does_not_get_the_list_as_the_applications_text(script):
    await fill(script, distinct(6))
    await leave_unfinished(member())
    async with member() as consumer:
        assert (await consumer.committed(T0))[T0][::2] == (1, "")


@staged
async def test_the_applications_text_stays_until_the_offset_moves(script):
    await fill(script, distinct(6))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.groups.commit("g", {T0: OffsetAndMetadata(1, metadata="mine")})
    await leave_unfinished(member())
    async with member() as consumer:
        assert (await consumer.committed())[T0][::2] == (1, "mine")
    assert await handled_by(member()) == [1, 2, 3, 4, 5]
