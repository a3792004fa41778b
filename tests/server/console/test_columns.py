"""Connect's envelope, MessagePack, and fields as columns."""

import asyncio
import html
import json
import re

import msgpack
import pytest

from ottla.common.schemas.model import SchemaType, Source
from ottla.common.schemas.parsing import parse
from ottla.toolkit.search.fields import Fields, field_names
from ottla.toolkit.search.parts import Part
from ottla.toolkit.search.wrappers import message_pack_as_json, split_envelope
from tests.server.console.support import rows, values, visiting
from tests.support.memory import allocated_by


def envelope(payload):
    return f'{{"schema": {{"type": "struct", "name": "shop.Envelope", "doc": "{"x" * 300}"}}, "payload": {payload}}}'


@pytest.mark.parametrize(
    ("data", "payload"),
    [
        (envelope('{"n": 1.10, "big": 12345678901234567890.5}'), '{"n": 1.10, "big": 12345678901234567890.5}'),
        ('{"payload":"é","schema":null}\n', '"é"'),
        ('{"schema": {"type": "string"}, "payload": 1, "other": 2}', None),
        ('{"schema": "orders-v2", "payload": 1}', None),
        ('{"payload": 1, "payload": 2}', None),
        ('{"schema": null, "payload": 1} trailing', None),
    ],
    ids=range(6),
)
def test_only_a_whole_envelope_is_unwrapped_and_its_digits_stay(data, payload):
    assert (split_envelope(data.encode()) or (None, None))[1] == payload


def test_message_pack_becomes_json():
    value = {"n": 2**63, 7: [1.5, None], "b": b"\0", "t": msgpack.Timestamp(1), "x": msgpack.ExtType(5, b"a")}
    assert json.loads(message_pack_as_json(msgpack.packb(value))) == {
        **{"n": 2**63, "7": [1.5, None], "b": "AA==", "t": "1970-01-01T00:00:01+00:00"},
        "x": {"extension": 5, "data": "YQ=="},
    }


@pytest.mark.parametrize("data", [b"\x05", b"\x80", b"\x91\x01\x01", b"\x92\x01", b"\x81\x90\x01"])
def test_other_binary_data_is_not_message_pack(data):
    assert message_pack_as_json(data) is None


def test_claimed_lengths_allocate_nothing():
    data = (b"\xdd" + (50_000).to_bytes(4)) * 200 + b"\x01" * 50_000
    assert message_pack_as_json(data) is None
    assert allocated_by(lambda: message_pack_as_json(data)).peak_bytes < 10 * len(data)


@pytest.mark.slow
def test_wrapped_records_are_shown_searched_and_split_into_columns(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    change = '{"after": {"id": 7, "unit.price": 1.10, "tags": [{"n": 1}, {"n": 2}]}, "key": "<b>"}'
    ottla_broker.produce("t", envelope(change), key=envelope('{"id": 7}'), headers=[("trace", b"a")])
    ottla_broker.produce("t", msgpack.packb({"after": {"id": 8}}))
    ottla_broker.produce("t", None)

    async def check():
        async with visiting(ottla_broker.address) as client:
            assert await values(client, "/topics/t") == [
                *(f"Connect {change}", 'MessagePack {"after": {"id": 8}}', "tombstone")
            ]
            assert await values(client, "/topics/t", q="shop.Envelope") == []
            for where, matches in (("after.id > 6", 2), ("key.id = 7", 1), ("payload.after.id = 7", 1)):
                assert len(await values(client, "/topics/t", where=where)) == matches
            page = await client.get("/topics/t?from=oldest")
            offered = re.findall(r'href="([^"]*columns=[^"]*)">([^<]*)', page.text)
            names = [html.unescape(name) for _, name in offered]
            assert names == ["after.id", 'after."unit.price"', "after.tags", '"key"', "headers.trace"]
            assert rows(await client.get(page.url.join(html.unescape(offered[1][0]))))[0][4] == "1.10"
            page = await client.get(
                "/topics/t", params={"from": "oldest", "columns": ", ".join([*names, "after.tags.n"])}
            )
            assert [row[4:-1] for row in rows(page)] == [
                ["7", "1.10", '[{"n": 1}, {"n": 2}]', "<b>", "a", "[1, 2]"],
                ["8", *"–––––"],
                ["tombstone", *"–––––"],
            ]
            assert "<b>" not in page.text
            assert (await client.get("/topics/t?columns=a..b")).status_code == 400

    asyncio.run(check())


def test_offering_columns_does_not_repeat_a_long_name_for_each_field():
    data = json.dumps({"k" * 40_000: dict.fromkeys(range(3000), 1), "id": 1}).encode()
    record = Fields(Part(None), Part(data), ())
    assert list(field_names(record)) == ["id"]
    assert allocated_by(lambda: list(field_names(record))).peak_bytes < 10 * len(data)


def test_binary_headers_are_shown_as_numbers_or_hex(ottla_broker):
    headers = [("offset", (4711).to_bytes(8)), ("id", b"\xff\0\1"), ("text", b"abcd"), *[("twice", b"\0")] * 2]
    ottla_broker.produce("t", "v", headers=headers)
    query = {"columns": "headers.offset, headers.id, headers.text, headers.twice"}

    async def check():
        async with visiting(ottla_broker.address) as client:
            (row,) = rows(await client.get("/topics/t", params=query))
            assert row[4:-1] == ["int64 4711", "hex ff 00 01", "abcd", '["00", "00"]']
            assert "As an integer: 4711" in (await client.get(f"/topics/t/records/{row[1]}/0")).text
            assert ",ff 00 01," in (await client.get("/topics/t/export", params=query | {"format": "csv"})).text

    asyncio.run(check())


def test_a_column_that_cannot_be_filled_says_why(ottla_broker):
    ottla_broker.produce("t", '{"id": 1, "n": 1e99999999999999999999}', partition=0)

    async def check():
        async with visiting(ottla_broker.address) as client:
            assert rows(await client.get("/topics/t?columns=id"))[0][4].startswith("Not examined: it has a number")

    asyncio.run(check())


def test_decoded_protobuf_messages_share_their_names():
    text = 'syntax = "proto3"; message A { repeated B all = 1; } message B { E state = 1; } enum E { OPEN = 0; }'
    decoded = parse(Source(SchemaType.PROTOBUF, text)).decode(b"\0" + b"\n\0" * 100, as_json=True)
    assert len({id(name) for item in decoded["all"] for name in (*item, *item.values())}) == 2
