"""Neither a command nor the console deletes an unfinished dead letter without a confirmation."""

import asyncio

import pytest

from ottla.client import DeadLetters, ProducerSettings, TopicPartition, sync
from tests.cli.harness import Ottla
from tests.server.console.support import TIME_LIMITS, confirm, submit, text_of, visiting

DELETIONS = ["topics delete dead", "topics trim dead --before end"]


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.{name}", 60)
    harness = Ottla(capsys, monkeypatch)
    return lambda line: harness(*line.split(), "--strict", "-b", ottla_broker.address)


def fail(record):
    raise ValueError


def store_letters(broker, *values):
    """Let a worker fail at these values. Its first letters get the offsets 0, 1 and so on."""
    for value in values:
        broker.produce("t", value, partition=0)
    with sync.Consumer(broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(fail, on_error=DeadLetters("dead", bad=ValueError), until_end=True)


def replay(broker, still_bad=()):
    with sync.Consumer(broker.address, group="g") as consumer:
        return consumer.replay(lambda one: one.value in still_bad and fail(one), DeadLetters("dead", bad=ValueError))


@pytest.fixture
def broker(ottla_broker):
    """The topic `dead` has three letters."""
    ottla_broker.create_topic("dead", partitions=1)
    store_letters(ottla_broker, "a", "b", "c")
    return ottla_broker


@pytest.mark.parametrize("line", [*DELETIONS, "topics trim dead --before end --dry-run", "topics delete t dead"])
def test_a_command_counts_the_unfinished_letters_and_deletes_nothing(broker, ottla, line):
    assert replay(broker, [b"a", b"c"]).unfinished == 2
    stored = broker.records("dead")
    result = ottla(line)
    assert (result.code, "deletes 2 unfinished dead letters of dead" in result.err) == (1, True), result.err
    assert (broker.records("dead"), len(broker.records("t"))) == (stored, 3)
    assert ottla(f"{line} --force").code == 0


@pytest.mark.parametrize("line", DELETIONS)
def test_finished_letters_are_deleted_without_a_word(broker, ottla, line):
    replay(broker)
    result = ottla(line)
    assert (result.code, result.err) == (0, "")


def test_a_trim_stops_only_for_the_letters_that_it_deletes(broker, ottla):
    replay(broker, [b"b", b"c"])
    assert "deletes 1 unfinished dead letter of" in ottla("topics trim dead --before 2").err
    result = ottla("topics trim dead --before 1")
    assert (result.code, result.err) == (0, "")


def test_a_letter_that_is_stored_twice_counts_once_and_only_with_its_last_copy(broker, ottla):
    first = broker.records("dead")[0]
    broker.produce("dead", first.value, headers=first.headers)
    assert "deletes 3 unfinished" in ottla("topics delete dead").err
    assert ottla("topics trim dead --before 1").code == 0


@pytest.mark.parametrize("is_before", [False, True])
def test_letters_are_found_beside_other_records(ottla_broker, ottla, is_before):
    ottla_broker.create_topic("dead", partitions=1)
    steps = [lambda: store_letters(ottla_broker, "a"), lambda: [ottla_broker.produce("dead", "x") for _ in range(20)]]
    for step in steps if is_before else reversed(steps):
        step()
    assert "deletes 1 unfinished" in ottla("topics delete dead").err


def test_an_open_transaction_stops_only_a_deletion_of_what_it_hides(broker, ottla):
    replay(broker)
    settings = ProducerSettings(transactional_id="stage")
    with sync.Producer(broker.address, settings=settings) as producer, producer.transaction():
        producer.send("dead", b"d", headers={"ottla.dead.origin": b"t-0@3"})
        for line in DELETIONS:
            assert "unfinished dead letters of dead, which could not be counted" in ottla(line).err
        assert ottla("topics trim dead --before 3").code == 0


@pytest.mark.parametrize("line", DELETIONS)
def test_letters_are_counted_although_the_sample_runs_out_of_time(broker, ottla, monkeypatch, line):
    monkeypatch.setattr("ottla.toolkit.search.letters.SAMPLE_SECONDS", 0)
    assert "deletes 3 unfinished" in ottla(line).err
    replay(broker)
    assert ottla(line).code == 0


@pytest.mark.parametrize("api", ["Fetch", "ListOffsets"])
def test_a_topic_that_cannot_be_read_stops_its_deletion_only_if_it_keeps_records_for_ever(broker, ottla, api):
    broker.faults.error(api, "UNKNOWN_SERVER_ERROR")
    assert "unfinished dead letters of dead, which could not be counted" in ottla("topics delete dead").err
    assert ottla("topics delete t").code == 0


def test_letters_are_found_behind_partitions_that_have_only_transaction_markers(ottla_broker, ottla):
    ottla_broker.create_topic("dead", partitions=9, configs={"retention.ms": "-1"})
    settings = ProducerSettings(transactional_id="stage")
    with sync.Producer(ottla_broker.address, settings=settings) as producer, producer.transaction():
        for number in range(9):
            producer.send("dead", b"v", partition=number, headers={"ottla.dead.origin": b"t-0@%d" % number})
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_records({TopicPartition("dead", number): 1 for number in range(8)})
    assert "deletes 1 unfinished" in ottla("topics delete dead").err


def test_only_the_ends_of_another_topic_are_read(ottla_broker, ottla):
    ottla_broker.create_topic("events", partitions=1, configs={"retention.ms": "-1"})
    for _ in range(200):
        ottla_broker.produce("events", bytes(30_000))
    ottla_broker.clear_requests()
    result = ottla("topics delete events")
    assert (result.code, result.err) == (0, "")
    assert len(ottla_broker.requests("Fetch")) <= 4  # all of it would take 25


def test_a_page_that_runs_out_of_time_warns_while_a_command_reads_to_the_end(broker, ottla, monkeypatch):
    async def visit():
        async with visiting(broker.address) as client:
            return text_of((await submit(client, "/topics/dead/delete", confirm="dead")).text)

    replay(broker)
    for name in ("PAGE_SECONDS", "SEARCH_SECONDS"):
        monkeypatch.setattr(f"ottla.server.console.queries.letters.{name}", 0)
    assert "unfinished dead letters of dead, which could not be counted" in asyncio.run(visit())
    assert ottla("topics delete dead").code == 0


@pytest.mark.parametrize(("action", "notice"), [("delete", "Deleted topic"), ("empty", "Emptied topic")])
@pytest.mark.parametrize("still_bad", [[], [b"a", b"b"]])
def test_the_console_shows_the_count_and_stops_until_it_is_confirmed(broker, ottla, action, notice, still_bad):
    async def visit():
        async with visiting(broker.address) as client:
            form = await client.get(f"/topics/dead/{action}")
            page = await submit(client, f"/topics/dead/{action}", confirm="dead")
            if still_bad:
                assert "This deletes 2 unfinished dead letters of dead" in text_of(form.text)
                assert "Likely mistake: this deletes 2 unfinished" in text_of(page.text)
                assert broker.records("dead")
                page = await confirm(client, page)
            else:
                assert "unfinished" not in form.text
            assert notice in page.text

    replay(broker, still_bad)
    asyncio.run(visit())
