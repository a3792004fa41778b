"""`DeadLetters`, on simulated time. `test_process_threads.py` has the blocking consumer."""

import asyncio
import gzip
import json
import urllib.error
from itertools import pairwise

import httpx
import pytest

from ottla.client import Admin, ClusterSettings, ConnectionSettings, Consumer, DeadLetters, Producer, ProducerSettings
from ottla.client.admin.configs import ConfigResource
from ottla.client.registry import RegistryError, RegistryUnavailable
from ottla.client.serializers import PreparedDeserializer
from tests.client.worker.processing import (
    T0,
    Handler,
    committed,
    dead_letters,
    distinct,
    fill,
    member,
    process,
    processing,
)
from tests.simulation.applications.network import PLAIN_ADDRESS, SASL_ADDRESS
from tests.simulation.applications.process import Bug
from tests.simulation.applications.scripted import staged


class BadOrder(Exception):
    pass


class Unprintable(BadOrder):
    def __str__(self):
        raise NotImplementedError


class Failures(ExceptionGroup):
    """The simulation takes a built-in error in the log for a bug."""


POLICY = DeadLetters("dead", bad=BadOrder)


async def write(script, value, **options):
    await script.fill("t", 0)
    settings = ProducerSettings(compression_type="gzip", max_request_size=10**8)
    async with Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        await producer.enqueue("t", value, **options)


def caused_by(cause):
    error = Bug("wrapped")
    error.__context__ = cause
    return error


class SchemaRegistryError(Exception):
    """Has the attributes of confluent-kafka's."""

    def __init__(self, http_status_code, error_code):
        self.http_status_code, self.error_code = http_status_code, error_code


def http_error(status):
    return httpx.HTTPStatusError(str(status), request=None, response=httpx.Response(status))


@pytest.mark.parametrize("value", [b"\xff", None])
@staged
async def test_a_bad_record_is_stored_with_its_key_bytes_headers_and_origin(script, value):
    headers = [("trace", b"1"), ("trace", None), ("ottla.dead.error", b"of an earlier failure")]
    await write(script, value, key=b"k", headers=headers, timestamp_ms=5)
    consumer = member(key_deserializer=len)
    await process(consumer, Handler(errors={0: BadOrder("no cents")}), on_error=POLICY)
    (letter,) = await dead_letters()
    assert (letter.key, letter.value, list(letter.headers[:2]), letter.timestamp_ms > 5) == (
        b"k",
        value,
        headers[:2],
        True,
    )
    assert list(letter.headers[2:]) == [
        ("ottla.dead.origin", b"t-0@0"),
        ("ottla.dead.timestamp", b"5"),
        ("ottla.dead.group", b"g"),
        ("ottla.dead.error", f"{__name__}.BadOrder: no cents".encode()),
    ]
    assert (await committed(), consumer.status().dead_letters, script.sockets) == ([1], 1, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "decode"),
    [(b"[" * 5000, json.loads), (b"x" * 3_000_000, json.loads), (b"not gzip", gzip.decompress)],
    ids=["nested", "large", "OSError"],
)
@staged
async def test_a_record_that_cannot_be_decoded_is_bad_whatever_the_error_and_size(script, value, decode):
    await write(script, value)
    await process(member(value_deserializer=decode), Handler(), on_error=DeadLetters("dead"))
    assert ([letter.value == value for letter in await dead_letters()], await committed()) == ([True], [1])


@pytest.mark.parametrize("error", [SchemaRegistryError(404, 40403), http_error(422)], ids=repr)
@staged
async def test_a_record_that_a_service_rejects_is_bad(script, error):
    def decode(_):
        raise error

    await write(script, b"")
    await process(member(value_deserializer=decode), Handler(), on_error=POLICY)
    assert len(await dead_letters()) == 1


def test_the_error_that_the_whole_program_runs_under_is_no_cause_of_a_bad_record(ottla_broker):
    async def main():
        async with Producer(ottla_broker.address) as producer:
            await producer.send_and_wait("t", b"not JSON")
        async with Consumer(ottla_broker.address, auto_offset_reset="earliest", value_deserializer=json.loads) as one:
            await one.assign([T0])
            await asyncio.wait_for(one.process(print, on_error=POLICY, until_end=True), 30)
            return one.status().dead_letters

    try:
        raise ImportError("no uvloop")
    except ImportError:
        assert asyncio.run(main()) == 1


@pytest.mark.parametrize(
    "error",
    [BadOrder("\udcff\n" * 10**6), Unprintable(), ExceptionGroup("", [BadOrder()])],
    ids=["long", "unprintable", "group"],
)
@staged
async def test_any_text_of_an_error_fits_in_the_header_and_in_one_line_of_the_log(script, error):
    await write(script, b"")
    await process(member(), Handler(errors={0: error}), on_error=POLICY)
    (letter,) = await dead_letters()
    assert len(letter.headers[-1][1].decode()) < 6000
    assert ["\n" in warning for warning in script.warnings] == [False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "error"),
    [
        ("handler", Bug()),
        ("handler", Failures("", [BadOrder(), TimeoutError()])),
        ("deserializer", RegistryUnavailable("down")),
        ("deserializer", caused_by(ConnectionRefusedError())),
        ("deserializer", caused_by(ModuleNotFoundError())),
        ("deserializer", SchemaRegistryError(503, -1)),
        ("deserializer", SchemaRegistryError(404, None)),  # from a proxy that has no backend
        ("deserializer", http_error(401)),
        ("deserializer", urllib.error.URLError("no route")),
        ("deserializer", httpx.RemoteProtocolError("disconnected without a response")),
    ],
    ids=repr,
)
@staged
async def test_any_other_failure_is_retried_with_a_growing_delay(script, place, error):
    def fail_at_first(_):
        times.append(script.loop.now)
        if len(times) <= 12:
            raise error

    await write(script, b"")
    times = []
    consumer = member(value_deserializer=fail_at_first if place == "deserializer" else None)
    await process(consumer, fail_at_first if place == "handler" else Handler(), on_error=POLICY)
    delays = [later - earlier for earlier, later in pairwise(times)]
    assert delays[:9] == sorted(delays[:9])
    assert (delays[0] < 0.2, 23 < delays[-1] < 31) == (True, True)
    assert (consumer.status().dead_letters, await committed()) == (0, [1])
    assert sum("is retried" in warning for warning in script.warnings) == 3  # once a minute, and at the end


@pytest.mark.slow
@pytest.mark.parametrize("error", [RegistryUnavailable("down"), RegistryError("denied", 401)], ids=repr)
@staged
async def test_a_registry_that_fails_is_awaited_and_shown_in_the_status(script, error):
    class Late(PreparedDeserializer):
        is_up = is_ready = False

        def prepared(self, data, headers, *, is_key):
            return int if self.is_ready else None

        async def prepare(self, data, headers, *, is_key):
            times.append(script.loop.now)
            if not self.is_up:
                raise error
            self.is_ready = True

    await fill(script, distinct(2))
    deserializer, handler, times = Late(), Handler(), []
    consumer = member(value_deserializer=deserializer)
    async with processing(consumer, handler, on_error=POLICY, until_end=True) as task:
        await asyncio.sleep(100)
        assert consumer.status().problems["registry"].endswith(str(error))
        delays = [later - earlier for earlier, later in pairwise(times)]
        assert (delays[0] < 0.2, 23 < delays[-1] < 31) == (True, True)
        assert len(delays) >= 9  # each is only twice the one before
        deserializer.is_up = True
        await asyncio.wait_for(task, 35)
        assert consumer.status().is_healthy
    assert (handler.finished, consumer.status().dead_letters) == ([0, 1], 0)


@staged
async def test_a_member_follows_a_rebalance_and_stops_while_it_waits_for_the_registry(script):
    class Down(PreparedDeserializer):
        def prepared(self, data, headers, *, is_key):
            return None

        async def prepare(self, data, headers, *, is_key):
            times.append(script.loop.now)
            raise RegistryUnavailable("down")

    await fill(script, distinct(2), partitions=2)
    consumer, times = member(value_deserializer=Down()), []
    async with processing(consumer, Handler(), on_error=POLICY), member(enable_auto_commit=True) as other:
        while len(times) < 10:
            await asyncio.sleep(1)
        await other.subscribe("t")
        assert await other.next_record(10_000) is not None
    assert (len(times), script.loop.now - times[-1] < 15) == (10, True)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["missing", "too small"])
@staged
async def test_a_bad_record_is_not_skipped_until_the_topic_takes_it(script, fault):
    await fill(script, distinct(2))
    consumer = member(cluster=ClusterSettings(allow_auto_create_topics=False))
    async with Admin(PLAIN_ADDRESS) as admin:
        if fault == "too small":
            await admin.create_topic("dead", configs={"max.message.bytes": "70"})
        async with processing(consumer, Handler(errors={0: BadOrder()}), on_error=POLICY):
            await asyncio.sleep(50)
            assert (await committed(), list(consumer.status().problems)) == ([0], ["handler"])
            (warning,) = script.warnings
            assert warning.startswith("cannot store bad record t-0@0 in dead")
            if fault == "missing":
                await admin.create_topic("dead")
            else:
                assert "max.message.bytes" in warning
                await admin.alter_configs({ConfigResource.topic("dead"): {"max.message.bytes": "1000"}})
            await asyncio.sleep(50)
            assert (await committed(), consumer.status().is_healthy, len(await dead_letters())) == ([2], True, 1)


@staged
async def test_a_stop_while_a_bad_record_is_on_its_way_leaves_it_uncommitted(script):
    await fill(script, distinct(2))
    script.stage.network.is_silent = lambda socket, api_key: api_key == 0  # Produce
    async with processing(member(), Handler(errors={1: BadOrder()}), on_error=POLICY, drain_timeout_ms=1000):
        await asyncio.sleep(10)
    await asyncio.sleep(1)
    assert (script.sockets, await committed()) == ([], [1])


@staged
async def test_dead_letters_are_written_with_the_consumers_login(script):
    await fill(script, distinct(1))
    cluster = ClusterSettings(connection=ConnectionSettings(authenticate=script.stage.network.log_in))
    consumer = Consumer(
        iter([SASL_ADDRESS]), group="g", auto_offset_reset="earliest", cluster=cluster, clock=script.loop
    )
    await process(consumer, Handler(errors={0: BadOrder()}), on_error=POLICY)
    assert len(await dead_letters()) == 1


@staged
async def test_a_replay_leaves_the_records_that_are_still_bad_where_they_are(script):
    await script.fill("dead", 3)
    handler = Handler(errors={1: BadOrder()})
    async with member() as consumer:
        await consumer.subscribe("dead")
        await consumer.process(handler, on_error=POLICY, until_end=True)
    assert (handler.finished, len(await dead_letters()), await committed()) == ([0, 2], 3, [3])
    assert "dead-0@1 is still bad" in script.warnings[0]


@staged
async def test_a_replay_by_subscription_starts_at_the_beginning_and_warns_of_another_groups_letter(script):
    await fill(script, distinct(1))
    await process(member(), Handler(errors={0: BadOrder()}), on_error=POLICY)
    script.warnings.clear()
    for group, warnings in [("g", []), ("mail", [True])]:
        handler = Handler()
        async with Consumer(PLAIN_ADDRESS, group=group) as consumer:
            await consumer.subscribe("dead")
            await consumer.process(handler, on_error=POLICY, until_end=True)
        assert (handler.finished, ["belongs to group 'g'" in one for one in script.warnings]) == ([0], warnings)


@pytest.mark.slow
@staged
async def test_services_that_read_each_others_letters_come_to_rest(script):
    groups = ["a", "b", "c"]
    await write(script, b"not JSON")
    for group in groups:
        await script.fill(f"{group}.dead", 0)
    counts = []
    for group in groups * 3:
        options = {"auto_offset_reset": "earliest", "value_deserializer": json.loads, "clock": script.loop}
        async with Consumer(PLAIN_ADDRESS, group=group, **options) as consumer:
            await consumer.subscribe(pattern=r"t|.*\.dead")
            await consumer.process(Handler(), on_error=DeadLetters(f"{group}.dead"), until_end=True)
            counts.append(consumer.status().dead_letters)
    assert counts == [1, 2, 3, 2, 1, 0, 0, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("by_pattern", [False, True])
@staged
async def test_a_record_passes_down_a_chain_of_topics_but_not_round_a_circle(script, by_pattern):
    await write(script, b"")
    stored = []
    for source, target in pairwise(["t", "retry1", "retry2", "dead", "retry1"]):
        async with member() as consumer:
            await (consumer.subscribe(pattern=f"(eu-)?{source}") if by_pattern else consumer.subscribe(source))
            await consumer.process(
                Handler(errors={0: BadOrder()}), on_error=DeadLetters(target, bad=BadOrder), until_end=True
            )
            stored.append(consumer.status().dead_letters)
    assert stored == [1, 1, 1, 0]
    assert dict((await dead_letters())[0].headers)["ottla.dead.path"] == b"retry1,retry2,dead"


@staged
async def test_a_record_that_only_carries_the_headers_of_a_letter_is_stored(script):
    await write(script, b"", headers={"ottla.dead.origin": "other-0@1", "ottla.dead.path": "retry,dead"})
    await process(member(), Handler(errors={0: BadOrder()}), on_error=POLICY)
    assert len(await dead_letters()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_deleted", [False, True])
@staged
async def test_a_missing_topic_holds_back_only_the_keys_of_bad_records(script, is_deleted):
    await fill(script, distinct(200))
    consumer = member(cluster=ClusterSettings(allow_auto_create_topics=False))
    handler = Handler(seconds={1: 5}, errors=dict.fromkeys(range(0, 200, 2), BadOrder()), default=0)
    if is_deleted:
        await script.fill("dead", 0)
    async with Admin(PLAIN_ADDRESS) as admin, processing(consumer, handler, on_error=POLICY):
        if is_deleted:
            await admin.delete_topics(["dead"])
        await asyncio.sleep(20)
        assert len(handler.finished) == 100
        await admin.create_topic("dead")
        await asyncio.sleep(150)
        stored = {letter.key for letter in await dead_letters()}
        assert (await committed(), len(stored)) == ([200], 100 - is_deleted)


@staged
async def test_a_long_run_of_dead_letters_is_a_problem_until_a_record_passes(script):
    async with member(value_deserializer=int) as consumer, Producer(PLAIN_ADDRESS, clock=script.loop) as producer:
        await script.fill("t", 0)
        await consumer.subscribe("t")
        found = []
        for values in ([b"bad"] * 19, [b"bad"], [b"1", b"bad"]):
            for value in values:
                await producer.send_and_wait("t", value)
            await consumer.process(Handler(), on_error=POLICY, until_end=True)
            found.append(consumer.status().problems)
    assert found == [{}, {"dead_letters": "the last 20 records became dead letters, last with ValueError"}, {}]


@staged
async def test_a_run_of_dead_letters_is_no_problem_five_minutes_after_the_last(script):
    await fill(script, distinct(20), padding=b"bad")
    consumer = member(value_deserializer=int)
    async with processing(consumer, Handler(), on_error=POLICY):
        await asyncio.sleep(290)
        assert list(consumer.status().problems) == ["dead_letters"]
        await asyncio.sleep(20)
        assert (consumer.status().is_healthy, consumer.status().dead_letters) == (True, 20)


@staged
async def test_undecodable_records_can_be_retried_until_the_registry_knows_their_schema(script):
    def refuse(data):
        raise Bug

    class Forgetful(PreparedDeserializer):
        """Like `RegistryDeserializer`, it remembers for 30 s that a schema is unknown."""

        function, until, is_known = None, 0, False

        def prepared(self, data, headers, *, is_key):
            return self.function if self.function is int or script.loop.now < self.until else None

        async def prepare(self, data, headers, *, is_key):
            self.function, self.until = int if self.is_known else refuse, script.loop.now + 30

    await fill(script, distinct(3))
    deserializer, handler = Forgetful(), Handler(errors={2: BadOrder()})
    consumer = member(value_deserializer=deserializer)
    async with processing(consumer, handler, on_error=DeadLetters("dead", bad=BadOrder, retry_undecodable=True)):
        await asyncio.sleep(100)
        assert (list(consumer.status().problems), consumer.status().dead_letters) == (["handler"], 0)
        deserializer.is_known = True
        await asyncio.sleep(100)
        assert (sorted(handler.finished), await committed(), consumer.status().dead_letters) == ([0, 1], [3], 1)


@staged
async def test_a_record_that_was_decoded_keeps_its_deserializer_when_its_handler_is_retried(script):
    class Forgetful(PreparedDeserializer):
        def prepared(self, data, headers, *, is_key):
            return float if handler.started else int

        async def prepare(self, data, headers, *, is_key):
            pass

    async def handle(record):
        types.append(type(record.value))
        handler.errors = {} if handler.started else {0: Bug()}
        await handler(record)

    await fill(script, distinct(1))
    handler, types = Handler(), []
    await process(member(value_deserializer=Forgetful()), handle, on_error=POLICY)
    assert types == [int, int]


def after(cause, error):
    error.__context__ = cause
    return error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "until_end", "seconds"),
    [
        (AttributeError(), True, 160),
        (ExceptionGroup("", [KeyError(), TimeoutError()]), True, 160),
        (AttributeError(), False, None),
        (after(ConnectionRefusedError(), KeyError()), True, None),
        (json.JSONDecodeError("a proxy's error page", "", 0), True, None),
        (RuntimeError("the database is down"), True, None),
        (LookupError("the customer has not arrived yet"), True, None),
    ],
    ids=repr,
)
@staged
async def test_only_a_bug_ends_a_run_with_until_end_and_an_earlier_outage_does_not_count(
    script, caplog, error, until_end, seconds
):
    def handle(record):
        times.append(script.loop.now)
        raise ConnectionError if times[-1] - times[0] < 100 else error

    caplog.set_level("ERROR", "ottla.client.worker.letters.writer")  # the simulation fails at a logged bug
    await write(script, b"")
    times = []
    async with processing(member(), handle, on_error=POLICY, until_end=until_end) as task:
        await asyncio.sleep(500)
        assert task.done() == (seconds is not None)
        if seconds is not None:
            assert (task.exception(), seconds <= times[-1] - times[0] < seconds + 31) == (error, True)
            assert await committed() in ([], [0])


def test_a_wrong_policy_is_refused_at_once():
    assert DeadLetters("dead", bad=[KeyError, BadOrder]).bad == (KeyError, BadOrder)
    for bad in (BadOrder(), "BadOrder", (BadOrder, int), KeyboardInterrupt):
        with pytest.raises(TypeError, match="an exception class"):
            DeadLetters("dead", bad=bad)
    with pytest.raises(ValueError, match="not a topic name"):
        DeadLetters("dead letters")
