"""A record that keeps failing steps aside, and its cause is reported, in every kind of worker."""

import asyncio
import contextvars
import logging
import math
import weakref
from collections import Counter
from decimal import Decimal
from itertools import pairwise
from logging.handlers import BufferingHandler

import pytest

from ottla.client import (
    Admin,
    Batched,
    ClusterSettings,
    Consumer,
    DeadLetters,
    NewRecord,
    Producer,
    ProducerSettings,
    Retry,
    ShareConsumer,
    Skip,
    sync,
)
from ottla.client.admin import ConfigResource, ResourceType
from ottla.client.errors import DeliveryExpired
from ottla.client.registry import RegistryUnavailable
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.reasons import MAX_CHARACTERS, reason_of
from ottla.errors import MessageTooLarge, UnknownTopicOrPartition
from tests.client.unusual_errors import Forwarding, Frozen
from tests.client.worker.processing import dead_letters, distinct, fill, member, processing
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

KINDS = ["process", "transform", "queue", "replay"]
EARLIEST = {ConfigResource(ResourceType.GROUP, "g"): {"share.auto.offset.reset": "earliest"}}
THRICE = DeadLetters("dead", max_attempts=3)


class Gone(Exception):
    pass


def fail(_):
    raise Gone("no such endpoint")


def caused_by(cause, error):
    error.__cause__ = cause
    return error


@pytest.fixture(autouse=True)
def rare_fetches(monkeypatch):
    """Each simulated fetch costs real time."""
    monkeypatch.setattr("ottla.client.share.session.BUSY_WAIT_MS", 400)


@pytest.fixture
def lines(monkeypatch):
    """The log records about dead letters. The simulation keeps them from `caplog`."""
    handler = BufferingHandler(100)
    monkeypatch.setattr(logging.getLogger("ottla.client.worker.letters.writer"), "handlers", [handler])
    return handler.buffer


async def prepare(script, kind, count, **letter_configs):
    await fill(script, distinct(count))
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.alter_configs(EARLIEST)
        configs = {"message.timestamp.type": "LogAppendTime"} | letter_configs
        await admin.create_topic("dead", partitions=1, configs=configs)
    if kind == "replay":
        await run("process", fail, DeadLetters("dead", bad=Gone))
        script.warnings.clear()


async def run(kind, handler, on_error, **options):
    if kind == "queue":
        consumer = ShareConsumer(PLAIN_ADDRESS, group="g", **options)
    else:
        consumer = member(isolation_level="read_committed", **options)
    async with consumer:
        if kind == "replay":
            return await consumer.replay(handler, on_error)
        await consumer.subscribe("t")
        if kind != "transform":
            return await consumer.process(handler, on_error=on_error, until_end=True)
        settings = ProducerSettings(transactional_id="stage")
        async with Producer(PLAIN_ADDRESS, settings=settings, clock=asyncio.get_running_loop()) as producer:
            return await consumer.transform(handler, producer, on_error=on_error, until_end=True)


@pytest.mark.parametrize(
    ("failure", "reason"), [(fail, b"Gone: no such endpoint"), (lambda _: Retry(10), b"returned Retry(delay_ms=10)")]
)
@pytest.mark.parametrize("is_batched", [False, True])
@pytest.mark.parametrize("kind", KINDS)
@staged
async def test_a_record_is_bad_after_its_last_attempt(script, kind, is_batched, failure, reason):
    def handle(given):
        offsets = tuple(record.offset for record in (given if is_batched else [given]))
        calls[offsets] += 1
        if 1 in offsets:
            return failure(given)
        return [None] * len(given) if is_batched else None

    await prepare(script, kind, 4)
    calls = Counter()
    result = await run(kind, Batched(handle) if is_batched else handle, THRICE)
    if is_batched:
        assert calls == {(0, 1, 2, 3): 3, (0, 1): 1, (0,): 1, (1,): 1, (2, 3): 1}
    else:
        assert calls == {(0,): 1, (1,): 3, (2,): 1, (3,): 1}
    if kind == "replay":
        assert (result, await run(kind, lambda _: None, THRICE)) == ((3, 1), (1, 0))
    else:
        (letter,) = await dead_letters()
        assert (letter.value, letter.headers[-1][1].endswith(reason)) == (b"1", True)


@pytest.mark.parametrize("kind", KINDS)
@staged
async def test_the_parts_of_a_batch_wait_as_its_last_attempt_has_asked(script, kind):
    def limited(_):
        times.append(script.loop.now)
        return Retry(1000)

    await prepare(script, kind, 4)
    times = []
    await run(kind, Batched(limited), DeadLetters("dead", max_attempts=2))
    assert len(times) >= 2 + 6  # two halves and four single records
    assert min(later - earlier for earlier, later in pairwise(times)) >= 0.999


@pytest.mark.parametrize("delay_ms", [-3, -0.5, -(10**15), -math.inf, Decimal(-1)])
def test_a_negative_delay_means_now(delay_ms):
    assert Retry(delay_ms) == Retry(0)


@staged
async def test_requested_waits_do_not_lengthen_the_delay_after_an_error(script):
    def handle(record):
        times.append(script.loop.now)
        if len(times) == 11:
            fail(record)
        return Retry(10) if len(times) <= 10 else None

    await prepare(script, "process", 1)
    times = []
    await run("process", handle, DeadLetters("dead"))
    assert times[11] - times[10] < 0.2


@pytest.mark.parametrize("collection", [list, tuple])
@pytest.mark.parametrize("kind", ["process", "queue", "replay"])
@staged
async def test_a_retry_among_a_handlers_results_repeats_the_record(script, kind, collection):
    def handle(record):
        calls.append(record.offset)
        return collection([None, Retry(0) if len(calls) == 1 else None])

    await prepare(script, kind, 1)
    calls = []
    await run(kind, handle, THRICE)
    assert calls == [0, 0]


@pytest.mark.parametrize("is_batched", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_a_blocking_handlers_retry_counts_as_an_attempt(ottla_broker, kind, is_batched):
    def retry(given):
        calls[tuple(record.offset for record in (given if is_batched else [given]))] += 1
        return Retry(0)

    handle = Batched(retry, max_records=2, max_wait_ms=10_000) if is_batched else retry
    expected = Counter({(0, 1): 3, (0,): 1, (1,): 1} if is_batched else {(0,): 3, (1,): 3})
    address, calls = ottla_broker.address, Counter()
    ottla_broker.produce("t", b"first")
    ottla_broker.produce("t", b"second")
    with sync.Admin(address) as admin:
        admin.alter_configs(EARLIEST)
    if kind == "queue":
        consumer = sync.ShareConsumer(address, group="g")
    else:
        consumer = sync.Consumer(address, group="g", auto_offset_reset="earliest", isolation_level="read_committed")
    with consumer:
        consumer.subscribe("t")
        if kind == "transform":
            with sync.Producer(address, settings=ProducerSettings(transactional_id="stage")) as producer:
                consumer.transform(handle, producer, on_error=THRICE, until_end=True)
        else:
            consumer.process(handle, on_error=THRICE, until_end=True)
        assert (calls, consumer.status().dead_letters) == (expected, 2)
        if kind == "replay":
            assert (consumer.replay(handle, THRICE), calls) == ((0, 2), expected + expected)


@pytest.mark.parametrize(
    ("place", "error", "letters"),
    [
        ("handler", caused_by(DeliveryExpired("no broker"), Gone()), 0),
        ("handler", RegistryUnavailable("down"), 0),
        ("deserializer", ConnectionRefusedError(), 0),
        ("handler", ConnectionRefusedError(), 1),
        ("handler", UnknownTopicOrPartition(), 1),
    ],
    ids=repr,
)
@staged
async def test_an_outage_of_the_brokers_or_the_registry_uses_up_no_attempt(script, place, error, letters):
    def fail_in(here):
        if errors and errors[0][0] == here:
            raise errors.pop(0)[1]

    await prepare(script, "process", 1)
    errors = [(place, error)] * 4 + [("handler", Gone())] * 2
    await run("process", lambda _: fail_in("handler"), THRICE, value_deserializer=lambda _: fail_in("deserializer"))
    assert len(await dead_letters()) == letters


@staged
async def test_a_bug_does_not_end_a_run_that_limits_the_attempts(script, caplog):
    caplog.set_level("ERROR", "ottla.client.worker.letters.writer")  # the simulation fails at a logged bug
    await prepare(script, "process", 1)
    await run("process", lambda _: {}["url"], DeadLetters("dead", max_attempts=13))
    assert len(await dead_letters()) == 1


@pytest.mark.parametrize("attempts", [0, -1, "many", 2.5])
def test_an_invalid_limit_is_refused(attempts):
    with pytest.raises((TypeError, ValueError), match="max_attempts"):
        DeadLetters("dead", max_attempts=attempts)


def retry_after_an_output():
    yield NewRecord("dead", b"of an attempt that does not count")
    return Retry(5000)


@pytest.mark.parametrize(
    ("kind", "on_error", "size", "first_result"),
    [
        ("process", None, 1, lambda: Retry(5000)),
        ("queue", None, 2, lambda: [None, Retry(5000)]),
        ("process", lambda _: Skip(), 2, lambda: Retry(5000)),
        ("process", DeadLetters("dead", bad=Exception), 2, lambda: Retry(5000)),
        ("transform", None, 1, retry_after_an_output),
        ("transform", None, 2, retry_after_an_output),
        ("transform", None, 2, lambda: [NewRecord("dead", b""), Retry(5000)]),
    ],
)
@staged
async def test_a_returned_retry_repeats_the_whole_call_after_its_delay(script, kind, on_error, size, first_result):
    async def handle(given):
        calls.append((script.loop.now, given))
        if len(calls) == 1:
            return first_result()
        return None if size == 1 else [None] * size

    await prepare(script, kind, size)
    calls = []
    await run(kind, handle if size == 1 else Batched(handle), on_error)
    (first_at, first), (second_at, second) = calls
    assert (round(second_at - first_at), second, await dead_letters(), script.warnings) == (5, first, [], [])


@staged
async def test_a_retry_that_is_returned_without_its_parentheses_does_not_finish_the_record(script):
    def handle(record):
        offsets.append(record.offset)
        return Retry if len(offsets) == 1 else None

    await prepare(script, "process", 1)
    offsets = []
    await run("process", handle, None)
    assert offsets == [0, 0]


@staged
async def test_an_outage_that_a_task_group_reports_does_not_make_a_record_bad(script):
    class TasksFailed(ExceptionGroup):
        """The simulation takes a built-in exception in the log for a bug."""

    def handle(record):
        offsets.append(record.offset)
        if len(offsets) <= 3:
            raise TasksFailed("two tasks", [Gone(), RegistryUnavailable("down")])

    await prepare(script, "process", 1)
    offsets = []
    await run("process", handle, THRICE)
    assert (offsets, await dead_letters()) == ([0] * 4, [])


@staged
async def test_a_raised_retry_is_explained(script):
    def handle(_):
        raise Retry(100)

    await prepare(script, "process", 1)
    with pytest.raises(TypeError, match=r"return Retry\(...\) instead of raising it"):
        await run("process", handle, None)


@pytest.mark.parametrize("kind", KINDS[:3])
@staged
async def test_a_topic_that_keeps_refusing_a_letter_ends_a_run_with_until_end(script, kind):
    await prepare(script, kind, 1, **{"max.message.bytes": "70"})
    with pytest.raises(MessageTooLarge, match=r"dead has refused bad record t-0@0 for 5 s.*no such endpoint"):
        async with asyncio.timeout(30):
            await run(kind, fail, DeadLetters("dead", bad=Gone), cluster=ClusterSettings(api_timeout_ms=5000))
    assert not any("is stored" in warning for warning in script.warnings)
    again = []
    await run(kind, again.append, None)
    assert len(again) == 1


@staged
async def test_a_handler_that_exits_is_logged(script):
    def handle(_):
        raise SystemExit(0)

    await prepare(script, "process", 1)
    with pytest.raises(SystemExit):
        await run("process", handle, THRICE)
    assert script.warnings == [
        "the worker stops and leaves offset 0 of t-0 unfinished, because its handler has raised SystemExit(0)"
    ]


def test_an_exit_in_a_task_of_the_handler_is_logged(ottla_broker, caplog):
    async def leave():
        raise SystemExit(0)

    async def main():
        async with Consumer(ottla_broker.address, auto_offset_reset="earliest") as consumer:
            await consumer.assign_topics("t")
            await consumer.process(lambda _: asyncio.gather(leave()), until_end=True)

    ottla_broker.produce("t", b"job")
    with pytest.raises(SystemExit):
        asyncio.run(main())
    assert "leaves the running records unfinished, such as offset 0 of t-0" in caplog.text


@staged
async def test_each_cause_of_a_wrapped_error_reaches_the_letter_and_the_log(script):
    def handle(record):
        raise ExceptionGroup("tasks", [caused_by([KeyError("url"), OSError("reset")][record.offset], Gone())])

    await prepare(script, "process", 2)
    await run("process", handle, DeadLetters("dead", bad=Gone))
    for letter, line, cause in zip(await dead_letters(), script.warnings, ["KeyError", "OSError: reset"], strict=True):
        assert f"Gone; caused by {cause}" in letter.headers[-1][1].decode()
        assert cause in line


@staged
async def test_an_error_that_python_cannot_format_is_raised_or_stored(script):
    class ApiError(Exception):
        def __getattr__(self, name):
            return {"status": 410}[name]

    def handle(record):
        raise Gone from ApiError()

    await prepare(script, "process", 1)
    with pytest.raises(Gone):
        await run("process", handle, None)
    await run("process", handle, DeadLetters("dead", bad=Gone))
    (letter,) = await dead_letters()
    assert b"ApiError" in letter.headers[-1][1]


@pytest.mark.parametrize("kind", [Forwarding, Frozen])
@staged
async def test_an_error_with_unusual_attributes_is_retried_and_stored(script, kind):
    attempts = []

    def handle(record):
        attempts.append(record.offset)
        raise kind

    await prepare(script, "process", 1)
    await run("process", handle, DeadLetters("dead", max_attempts=2))
    (letter,) = await dead_letters()
    assert attempts == [0, 0]
    assert kind.__name__ in letter.headers[-1][1].decode()


@staged
async def test_an_error_that_forwards_its_attributes_stops_a_worker_with_a_note(script):
    def handle(record):
        raise Forwarding

    await prepare(script, "process", 1)
    with pytest.raises(Forwarding) as raised:
        await run("process", handle, None)
    assert raised.value.__notes__[0].startswith("while processing offset 0")


def test_a_warning_is_logged_even_if_python_cannot_format_its_error(caplog):
    client_logger("ottla.client.worker.worker").warning("stopping", exc_info=Forwarding())
    assert "stopping" in caplog.text
    assert "Forwarding" in caplog.text


@pytest.mark.parametrize("kind", [Forwarding, Frozen])
@staged
async def test_a_deserializer_may_raise_an_error_with_unusual_attributes(script, kind):
    def decode(data):
        raise kind

    await prepare(script, "process", 1)
    async with processing(member(value_deserializer=decode), fail, on_error=DeadLetters("dead")):
        await asyncio.sleep(10)
    assert len(await dead_letters()) == 1


def test_long_wrappers_and_a_cycle_leave_room_for_the_first_cause():
    error = root = KeyError("url")
    for number in range(20):
        error = caused_by(error, Gone(str(number) * 5000))
    root.__cause__ = error
    text = reason_of(caused_by(error, Gone())).text
    assert (len(text), text.endswith("; caused by KeyError: 'url'")) == (MAX_CHARACTERS, True)


@pytest.mark.parametrize("length", [600, 980, 5000])
def test_an_error_is_never_shortened_to_make_room_for_its_causes(length):
    text = reason_of(caused_by(KeyError("y" * 5000), ValueError("x" * length))).text
    assert text.startswith(f"ValueError: {'x' * length}"[:MAX_CHARACTERS])
    assert len(text) <= MAX_CHARACTERS
    assert ("; caused by" in text) == (length == 600)


def hide_card_number(_):
    try:
        raise OSError("4111-1111")
    except OSError:
        raise Gone("invalid card")  # noqa: B904


@pytest.mark.parametrize("kind", KINDS)
@staged
async def test_a_bad_error_does_not_reveal_the_error_that_was_being_handled(script, kind):
    await prepare(script, kind, 1)
    await run(kind, hide_card_number, DeadLetters("dead", bad=Gone))
    assert "invalid card" in script.warnings[-1]
    assert "4111" not in repr([script.warnings, await dead_letters()])


@staged
async def test_an_unexpected_error_is_stored_with_the_error_that_was_being_handled(script):
    await prepare(script, "process", 1)
    await run("process", hide_card_number, THRICE)
    (letter,) = await dead_letters()
    assert letter.headers[-1][1].endswith(b"invalid card; caused by OSError: 4111-1111")


@staged
async def test_suppressed_warnings_are_counted_after_a_minute_and_at_the_end(script, lines):
    await prepare(script, "process", 20)
    async with processing(member(), fail, on_error=DeadLetters("dead", bad=Gone)):
        await asyncio.sleep(65)
        assert script.warnings[-1].endswith("(the last of 19 more like this; 20 in all)")
        await script.append("t", 2)
        await asyncio.sleep(2)
    fields = [(one.topic, one.partition, one.offset, one.attempt, one.suppressed) for one in lines]
    assert fields == [("t", 0, 0, 1, 0), ("t", 0, 19, 1, 18), ("t", 0, 21, 1, 1)]


@staged
async def test_a_programs_own_log_field_is_kept(script, lines, monkeypatch):
    class Entry(logging.LogRecord):
        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.topic = "billing"

    monkeypatch.setattr(logging, "_logRecordFactory", Entry)
    await prepare(script, "process", 1)
    await run("process", fail, DeadLetters("dead", bad=Gone))
    assert [one.topic for one in lines] == ["billing"]


@pytest.mark.parametrize("kind", KINDS)
@staged
async def test_a_copy_of_a_handlers_context_keeps_no_finished_batch_in_memory(script, kind):
    def handle(records):
        contexts.append(contextvars.copy_context())  # as each timer does
        values.extend(weakref.ref(record.value) for record in records)
        alive.append(sum(value() is not None for value in values))
        return [None] * len(records)

    await prepare(script, kind, 20)
    contexts, values, alive = [], [], []
    await run(kind, Batched(handle, max_records=2), THRICE, value_deserializer=set)
    assert (len(values), max(alive)) == (20, 2)
