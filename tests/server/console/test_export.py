"""Exports of a search."""

import asyncio
import csv
import io
import json
import re
import subprocess
from contextlib import aclosing

import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.registry import RegistryClient, Schema
from ottla.common.schemas.wire import frame
from ottla.server.console.app import Console
from ottla.server.console.pages import export
from ottla.server.console.pages.export import csv_line
from ottla.server.console.settings import ConsoleSettings
from ottla.toolkit.search import fetching
from tests.server.console.support import PATIENT, visiting, with_registry
from tests.support.ports import find_free_port
from tests.support.process import OTTLA


@pytest.mark.slow
def test_produce_reads_an_export_back(ottla_broker):
    ottla_broker.create_topic("t", partitions=2)
    registry = RegistryClient(ottla_broker.registry_url)
    encoded = frame(asyncio.run(registry.register("t-value", Schema('"string"'))), b"\6hit")
    for value, key in (
        (encoded, b"\xff"),
        (b"miss", None),
        (b'{"n": 1.10, "s": "hit\xe2\x80\xa8"}', b""),
        (None, b"hit"),
    ):
        ottla_broker.produce("t", value, key=key, partition=1, headers=[("a", None), ("a", b"\xff")])

    async def download(name):
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            return (await client.get("/topics/t/export", params={"q": "hit", "format": name})).content

    command = [*OTTLA, "produce", "copy", "--input", "json", "-b", ottla_broker.address]
    subprocess.run(command, input=asyncio.run(download("jsonl")), check=True, capture_output=True)
    copies, originals = (
        [(one.timestamp_ms, one.key, one.value, one.headers) for one in ottla_broker.records(topic)]
        for topic in ("copy", "t")
    )
    assert copies == [originals[0], *originals[2:]]
    first = json.loads(asyncio.run(download("decoded")).split(b"\n")[0])
    assert (first["value"], first["value_schema"]["type"]) == ("hit", "AVRO")


@pytest.mark.parametrize(
    "cell",
    ["=1+1", "+A1", "-2+3", "@SUM(A1)", " =1", "\t=1", "\r=1", "a;=1", 'a;"=1', "a\n@x", "\uff1d1", "\xa0=1", '"=1'],
)
@pytest.mark.parametrize("separator", ",;\t")
def test_no_cell_is_a_formula_with_any_separator(cell, separator):
    for row in csv.reader(io.StringIO(csv_line(["0", cell]), newline=""), delimiter=separator):
        assert not [one for one in row if re.match(r"\s*[-+=@\uff1d]", one)]


def test_an_export_has_only_committed_records_and_names_an_open_transaction(ottla_broker, monkeypatch):
    monkeypatch.setattr("ottla.server.console.pages.export.TRANSACTION_WAIT_SECONDS", 0)

    async def download():
        async with visiting(ottla_broker.address) as client:
            return [json.loads(line) for line in (await client.get("/topics/t/export")).text.splitlines()]

    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="x")) as producer:
        producer.begin_transaction()
        producer.send("t", b"aborted", partition=0)
        producer.abort_transaction()
        with producer.transaction():
            producer.send("t", b"committed", partition=0)
        with producer.transaction():
            producer.send("t", b"open", partition=0)
            record, last = asyncio.run(download())
    assert record["value"] == "committed"
    assert last["error"].startswith("The export is incomplete: t-0 has an open transaction at offset 4")


def test_csv_has_the_chosen_columns(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    ottla_broker.produce("t", '{"n": -1.50, "=s": "=é, \\"x\\""}', key=b"\xff\0")

    async def download(**query):
        async with visiting(ottla_broker.address) as client:
            response = await client.get("/topics/t/export", params={"format": "csv", **query})
            assert response.headers["content-disposition"] == 'attachment; filename="t.csv"'
            return [row[3:] for row in csv.reader(io.StringIO(response.content.decode("utf-8-sig")))]

    assert asyncio.run(download(columns="n, =s, absent")) == [
        ["key", "n", "'=s", "absent"],
        ["ff 00", "-1.50", '\'=é, "x"', ""],
    ]
    assert asyncio.run(download(q="nothing")) == [["key", "value", "headers"]]


async def stream(broker, query, on_chunk, *, leaves=None, **settings):
    """Return an export's ASGI messages."""
    messages = []

    async def receive():
        await (leaves or asyncio.Event()).wait()
        return {"type": "http.disconnect"}

    async def send(message):
        messages.append(message)
        await on_chunk(message)

    request = {"type": "http", "method": "GET", "path": "/topics/t/export", "query_string": query}
    async with aclosing(Console(ConsoleSettings(broker.address, PATIENT, **settings))) as console:
        await console(request | {"headers": [(b"host", b"localhost")], "server": ("", 1)}, receive, send)
    return messages


@pytest.fixture
def one_record_at_a_time(ottla_broker, monkeypatch):
    monkeypatch.setattr(fetching, "PARTITION_BYTES", 1)
    monkeypatch.setattr(export, "SILENCE_SECONDS", 0)
    ottla_broker.create_topic("t", partitions=1)
    for number in range(5):
        ottla_broker.produce("t", frame(1, str(number).encode()))


def test_an_export_reads_no_further_than_the_visitor(ottla_broker, one_record_at_a_time):
    async def check():
        leaves = asyncio.Event()

        async def stall(message):
            if message.get("body"):
                leaves.set()
                await asyncio.Event().wait()

        await stream(ottla_broker, b"", stall, leaves=leaves)

    asyncio.run(check())
    assert len(ottla_broker.requests("Fetch")) == 1


def test_a_failure_ends_the_file_with_an_error_and_breaks_the_response(ottla_broker, one_record_at_a_time):
    async def deny(message):
        ottla_broker.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED")

    last = asyncio.run(stream(ottla_broker, b"", deny))[-1]
    assert last["more_body"]
    assert "incomplete" in json.loads(last["body"])["error"]
    assert asyncio.run(stream(ottla_broker, b"", deny))[0]["status"] == 403


def test_a_search_without_its_registry_is_incomplete_and_never_silent(ottla_broker, one_record_at_a_time):
    down = with_registry(f"http://127.0.0.1:{find_free_port()}")
    *waiting, last = asyncio.run(stream(ottla_broker, b"q=absent", lambda _: asyncio.sleep(0), registry=down))[1:]
    assert b"".join(message["body"] for message in waiting) == b"\n" * 4
    assert b"could not be decoded" in last["body"]


@pytest.mark.parametrize("query", [b"where=id=1", b"format=csv&columns=id", b"format=csv&columns=id&where=id=1"])
def test_an_export_keeps_its_matches_and_ends_with_what_was_not_examined(ottla_broker, query):
    ottla_broker.create_topic("t", partitions=1)
    for value in ('{"id": 1}', *['{"id": 1e99999999999999999999}'] * 2, '{"id": 1}'):
        ottla_broker.produce("t", value)
    messages = asyncio.run(stream(ottla_broker, query, lambda _: asyncio.sleep(0)))[1:]
    *_, match, last = b"".join(message["body"] for message in messages).decode().splitlines()
    assert '"offset":3' in match or match.startswith("0,3,")
    assert "The export is incomplete: 2 records could not be examined, the first in t-0 at offset 1: " in last
    assert not messages[-1]["more_body"]
