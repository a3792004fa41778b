"""A dead letter's row shows its error and links to its origin."""

import asyncio
import re

import pytest

from ottla.client import Consumer, DeadLetters
from ottla.client.worker.letters.letter_format import letter_headers, letter_id
from ottla.common.records.record import Record
from ottla.server.console.dead_letters import failure_of
from tests.server.console.support import rows, text_of, visiting

OTTLA = {"ottla.dead.origin": b"a-1-2@7", "ottla.dead.error": b"why"}
PLACE = {"topic": b"a-1", "partition": b"2", "offset": b"7"}
SHARE = {f"__dlq.errors.{name}": value for name, value in (PLACE | {"message": b"why"}).items()}
CONNECT = {f"__connect.errors.{name}": value for name, value in (PLACE | {"exception.message": b"why"}).items()}
SPRING = {
    "kafka_dlt-original-topic": b"a-1",
    "kafka_dlt-original-partition": (2).to_bytes(4),
    "kafka_dlt-original-offset": (7).to_bytes(8),
    "kafka_dlt-exception-message": None,
    "kafka_dlt-exception-fqcn": b"why",
}


def failure(headers):
    return failure_of(Record(0, 0, None, None, tuple(headers.items())))


@pytest.mark.parametrize("headers", [OTTLA, SHARE, CONNECT, SPRING, {"ottla.dead.origin": b"earlier-0@0"} | SPRING])
def test_the_error_and_the_origin_are_read(headers):
    assert failure(headers)[:2] == ("why", ("a-1", 2, 7))


@pytest.mark.parametrize(
    "headers",
    [
        *(OTTLA | {"ottla.dead.origin": origin} for origin in (None, b"a", b"..-0@0", b"a/b-0@0", b"\xff-0@0")),
        *(SHARE | {"__dlq.errors.offset": offset} for offset in (None, b"-1", b"9" * 5000, b"\xff" * 8)),
    ],
)
def test_an_invalid_origin_gets_no_link(headers):
    assert failure(headers)[:2] == ("why", None)


def test_a_receipt_is_no_letter_and_a_long_error_is_shortened():
    assert failure({"ottla.dead.replayed": b"1"}) is None
    assert failure(OTTLA | {"ottla.dead.error": ("a" + "é" * 999).encode()}).error == "a" + "é" * 119 + "…"


def test_the_letters_that_are_called_unfinished_are_those_that_a_replay_runs(ottla_broker):
    def store(value, partition, *headers):
        headers = [("ottla.dead.origin", b"t-0@0"), *headers]
        return ottla_broker.produce("dead", value, partition=partition, headers=headers)

    ottla_broker.create_topic("dead", partitions=2)
    store("provisional", 0, ("ottla.dead.provisional", b"5"))
    store("provisional", 1)
    store("twice", 0)
    store("twice", 0)
    finished = letter_id(store("finished elsewhere", 0))
    ottla_broker.produce("dead", b"", partition=1, headers=[("ottla.dead.replayed", finished)])

    async def check():
        async with visiting(ottla_broker.address) as client:
            page = await client.get("/topics/dead?partition=0&from=oldest")
            assert [row[4].split()[0] for row in rows(page)] == ["replaced", "unfinished", "unfinished", "finished"]
            assert "2 dead letters are unfinished." in text_of(page.text)
            assert ">finished<" in (await client.get("/topics/dead/records/0/3")).text
            shown = {(int(row[1]), int(row[0])) for row in rows(await client.get("/topics/dead?unfinished=on"))}
            assert shown == {(1, 0), (0, 1)}
            assert (await client.get("/topics/dead/export?unfinished=on")).text.count("ottla.dead.origin") == 2
            handled = []
            async with Consumer(ottla_broker.address) as consumer:
                await consumer.replay(lambda one: handled.append(one.value), DeadLetters("dead", bad=ValueError))
            assert sorted(handled) == [b"provisional", b"twice"]
            assert "No dead letter is unfinished." in text_of((await client.get("/topics/dead")).text)

    asyncio.run(check())


def test_the_link_leads_to_the_record_that_failed(ottla_broker):
    original = ottla_broker.produce("orders", "the original")
    ottla_broker.produce("dead", "{}", headers=letter_headers(original, "dead", "g", 'KeyError: "<b>"'))

    async def check():
        async with visiting(ottla_broker.address) as client:
            for path in ("", "?columns=id", "/records/0/0"):
                page = await client.get(f"/topics/dead{path}")
                assert 'KeyError: "<b>" Origin: orders-0@0' in text_of(page.text)
                link = re.search(r'Origin: <a href="(.*?)"', page.text)[1]
                assert "the original" in (await client.get(page.url.join(link))).text

    asyncio.run(check())
