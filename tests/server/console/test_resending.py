"""Resending all matches of a search."""

import asyncio
import re

import pytest

from ottla.client import Admin, Consumer, DeadLetters, Producer, ProducerSettings, TopicPartition
from ottla.server.console import resending
from tests.server.console.support import field_errors, form_of, submit, text_of, visiting


@pytest.fixture(autouse=True)
def small_jobs(ottla_broker, monkeypatch):
    monkeypatch.setattr(resending, "CHUNK_RECORDS", 2)
    ottla_broker.create_topic("dead", partitions=2)
    ottla_broker.create_topic("t", partitions=2, configs={"max.message.bytes": "1000"})


def phase(page):
    return re.search(r'data-phase="(\w+)"', page.text)[1]


def values(broker, topic="t"):
    return sorted(record.value.decode() for record in broker.records(topic))


def test_exactly_the_previewed_records_are_sent_once(ottla_broker):
    for number in range(10):
        value = f"{'retry' if number % 3 else 'drop'} {number}"
        ottla_broker.produce("dead", value, key=b"\xff", partition=number % 2, headers=[("a", None), ("a", b"\0")])

    async def check():
        async with Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="x")) as producer:
            await producer.begin_transaction()
            await producer.send_and_wait("dead", b"retry, but aborted")
            await producer.abort_transaction()
        async with visiting(ottla_broker.address) as client:
            preview = await submit(client, "/topics/dead/resend?q=retry", target="t", keep_partitions="on")
            assert "Resend 6 records" in preview.text
            assert values(ottla_broker) == []
            ottla_broker.produce("dead", "retry, but after the preview")
            for _ in range(2):
                done = await client.post(preview.url, data=form_of(preview), follow_redirects=True)
                assert "All matches were sent" in done.text

    asyncio.run(check())
    copies, originals = (
        [(one.partition, one.key, one.value, one.headers) for one in ottla_broker.records(topic)]
        for topic in ("t", "dead")
    )
    assert copies == [row for row in originals if re.fullmatch(rb"retry \d", row[2])]


def test_the_preview_and_the_result_name_an_open_transaction_that_hides_matches(ottla_broker):
    async def check():
        async with (
            Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="x")) as producer,
            producer.transaction(),
            visiting(ottla_broker.address) as client,
        ):
            ottla_broker.produce("dead", "before", partition=0)
            await producer.send_and_wait("dead", b"open", partition=0)
            ottla_broker.produce("dead", "behind", partition=0)
            preview = await submit(client, "/topics/dead/resend", target="t")
            for page in (preview, await submit(client, preview.url)):
                assert re.findall(r"(dead-\d) has an open transaction at offset (\d)", page.text) == [("dead-0", "1")]

    asyncio.run(check())


def test_finished_letters_and_receipts_are_named_before_they_are_sent(ottla_broker):
    def store(value):
        ottla_broker.produce("dead", value, partition=0, headers=[("ottla.dead.origin", b"t-0@0")])

    async def check():
        for value in ("17", "17", "still bad"):
            store(value)
        async with Consumer(ottla_broker.address) as consumer:
            await consumer.replay(lambda record: int(record.value), DeadLetters("dead", bad=ValueError))
        store("17")  # it has failed once more, after its receipt
        async with visiting(ottla_broker.address) as client:
            for query, counts in (("", ["2", "1"]), ("q=17&in=value", ["2"]), ("q=still", []), ("unfinished=on", [])):
                preview = await submit(client, f"/topics/dead/resend?{query}", target="t")
                assert re.findall(r"This sends (\d) (?:finished|receipt)", preview.text) == counts
            notes_by_offset = {0: ["finished this"], 1: ["finished this"], 2: [], 4: ["the receipt"], 6: []}
            notes_by_offset |= {3: ["marks the progress"], 5: ["marks the progress"]}
            for offset, notes in notes_by_offset.items():
                page = await client.get(f"/topics/dead/records/0/{offset}/resend")
                assert re.findall("finished this|the receipt|marks the progress", page.text) == notes
            labels = re.findall(">(receipt|replay mark)<", (await client.get("/topics/dead")).text)
            assert labels == ["replay mark", "receipt", "replay mark"]

    asyncio.run(check())


def test_refused_and_deleted_records_are_counted(ottla_broker):
    for value in ("expired", "a", "large" * 1000, "b", "c"):
        ottla_broker.produce("dead", value, partition=0)

    async def check():
        async with visiting(ottla_broker.address) as client, Admin(ottla_broker.address) as admin:
            preview = await submit(client, "/topics/dead/resend", target="t")
            await admin.delete_records({TopicPartition("dead", 0): 1})
            text = text_of((await submit(client, preview.url)).text)
            assert "Matches5Sent3Refused1Nolongerexist1" in text.replace(" ", "")
            assert "2 of the matches could not be sent" in text
            assert "MESSAGE_TOO_LARGE" in text

    asyncio.run(check())
    assert values(ottla_broker) == ["a", "b", "c"]


def test_a_record_without_a_key_keeps_no_other_out_of_a_compacted_topic(ottla_broker, monkeypatch):
    monkeypatch.setattr(resending, "CHUNK_RECORDS", 100)
    ottla_broker.create_topic("compacted", partitions=1, configs={"cleanup.policy": "compact"})
    for value in "ab-c--d":
        ottla_broker.produce("dead", value, key=None if value == "-" else value, partition=0)

    async def check():
        async with visiting(ottla_broker.address) as client:
            preview = await submit(client, "/topics/dead/resend", target="compacted")
            assert "Matches7Sent4Refused3" in text_of((await submit(client, preview.url)).text).replace(" ", "")

    asyncio.run(check())
    assert [record.value for record in ottla_broker.records("compacted")] == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize("api", ["Produce", "Fetch"])
def test_a_failed_resend_continues_with_what_is_left(ottla_broker, api):
    for number in range(6):
        ottla_broker.produce("dead", str(number), partition=number // 3)

    async def check():
        async with visiting(ottla_broker.address) as client:
            preview = await submit(client, "/topics/dead/resend", target="t", keep_partitions="on")
            with ottla_broker.faults.error(api, "TOPIC_AUTHORIZATION_FAILED", partition=1):
                stopped = await submit(client, preview.url)
            assert (phase(stopped), values(ottla_broker)) == ("stopped", list("012"))
            assert "No access" in stopped.text
            assert phase(await submit(client, preview.url)) == "done"

    asyncio.run(check())
    assert values(ottla_broker) == list("012345")


def test_a_resend_is_refused_where_it_would_send_other_records(ottla_broker, monkeypatch):
    ottla_broker.create_topic("narrow", partitions=1)
    for value in "ab":
        ottla_broker.produce("dead", value, partition=0)

    async def check():
        async with visiting(ottla_broker.address) as client, Admin(ottla_broker.address) as admin:
            failed = await submit(client, "/topics/dead/resend", target="narrow", keep_partitions="on")
            assert field_errors(failed) == {"keep_partitions": "narrow has no partition 1."}
            preview = await submit(client, "/topics/dead/resend", target="t")
            monkeypatch.setattr(resending, "MAX_MATCHES", 1)
            assert phase(await submit(client, "/topics/dead/resend", target="t")) == "abandoned"
            await admin.delete_topic("dead")
            await admin.create_topic("dead", partitions=2)
            ottla_broker.produce("dead", "new", partition=0)
            assert "created again" in (await submit(client, preview.url)).text
            assert (await client.get("/resends?id=other")).status_code == 404

    asyncio.run(check())
    assert values(ottla_broker) == []


def test_a_preview_and_a_search_say_what_they_could_not_examine_or_find(ottla_broker):
    ottla_broker.create_topic("source", partitions=1)
    for value in ('{"at": "2026-03-01"}', '{"at": 1}'):
        ottla_broker.produce("source", value)
    query = "where=at>2026-01-01 or tabel=a"

    async def check():
        async with visiting(ottla_broker.address) as client:
            preview = await submit(client, f"/topics/source/resend?{query}", target="source")
            for page in (preview, await client.get(f"/topics/source?{query}")):
                text = text_of(page.text)
                assert "1 record could not be examined, and may match. The first is partition 0, offset 1" in text
                assert "No record that was searched has the field tabel." in text

    asyncio.run(check())
