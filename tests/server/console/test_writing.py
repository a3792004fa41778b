"""Producing and resending single records."""

import asyncio
import html
import json
import re
from collections import Counter
from uuid import UUID

import msgpack
import pytest

from ottla.client.registry import RegistryClient, Schema, SchemaType
from ottla.common.records.hashing import partition_for_key
from ottla.common.schemas.wire import frame, frame_in_header
from ottla.server.console.editing import MAX_EDITED_BYTES
from tests.server.console.support import (
    confirm,
    field_errors,
    form_of,
    submit,
    text_of,
    values,
    visiting,
    with_registry,
)
from tests.support.ports import find_free_port

CUSTOMER = {"type": "record", "name": "Customer", "fields": [{"name": "age", "type": "int"}]}
ORDER = Schema(json.dumps({"type": "record", "name": "Order", "fields": [{"name": "customer", "type": CUSTOMER}]}))
AGED = '{"customer": {"age": 3}}'
PROTOBUF = Schema('syntax = "proto3"; message A { int32 n = 1; } message B { string s = 1; }', SchemaType.PROTOBUF)


@pytest.fixture
def registry(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    return RegistryClient(ottla_broker.registry_url)


def stored(broker, topic="t"):
    return [(record.key, record.value, list(record.headers)) for record in broker.records(topic)]


@pytest.mark.slow
def test_the_form_encodes_with_the_subjects_schema_and_marks_raw_values(ottla_broker, registry):
    async def check():
        value_id, key_id = await registry.register("t-value", ORDER), await registry.register("t-key", Schema('"long"'))
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            await submit(client, "/topics/t/produce", value=AGED, value_schema="raw")
            assert await values(client, "/topics/t") == [f"raw {AGED}"]
            failed = await submit(client, "/topics/t/produce", key="x", value='{"customer": {"age": "old"}}')
            errors = field_errors(failed)
            assert (failed.status_code, list(errors)) == (400, ["key", "value"])
            assert "customer.age" in errors["value"]
            example = html.unescape(re.search(r'data-for="value" data-example="([^"]*)"', failed.text)[1])
            await submit(client, "/topics/t/produce", key="1", value=example)
            await submit(client, "/topics/t/produce", value=AGED, value_schema=None)  # a script from before the choice
            await submit(client, "/topics/t/produce", value="ff", value_schema=None, encoding="hex")
            assert await values(client, "/topics/t") == [f"raw {AGED}", '{"customer": {"age": 0}}', AGED, "raw hex ff"]
        assert [row[:2] for row in stored(ottla_broker)[1:3]] == [
            (frame(key_id, b"\2"), frame(value_id, b"\0")),
            (None, frame(value_id, b"\6")),
        ]

    asyncio.run(check())


def test_the_form_refuses_a_value_that_commands_store_with_a_warning(ottla_broker, registry):
    async def check():
        await registry.register("t-value", Schema(json.dumps([CUSTOMER, CUSTOMER | {"name": "Clerk"}])))
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            failed = await submit(client, "/topics/t/produce", value='{"age": 3}')
            assert "could be Customer or Clerk" in field_errors(failed)["value"]
        assert stored(ottla_broker) == []

    asyncio.run(check())


def test_without_a_subject_the_form_follows_the_stored_records(ottla_broker, registry):
    async def check():
        schema_id = await registry.register("shop.B", PROTOBUF)
        ottla_broker.produce("t", frame(schema_id, b"\2\2\n\1a"))
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            await submit(client, "/topics/t/produce", value='{"s": "b"}')
            form = form_of(await client.get("/topics/t/produce"))
        assert stored(ottla_broker)[1][1] == frame(schema_id, b"\2\2\n\1b")
        async with visiting(ottla_broker.address) as client:
            assert "seem to have a schema" in (await client.get("/topics/t/produce")).text
        async with visiting(
            ottla_broker.address, registry=with_registry(f"http://127.0.0.1:{find_free_port()}")
        ) as client:
            failed = await submit(client, "/topics/t/produce", value="{}", value_schema=form["value_schema"])
            assert "cannot be loaded" in failed.text
            assert "value" in field_errors(await submit(client, "/topics/t/produce", value="{}", value_schema=None))
        assert len(stored(ottla_broker)) == 2

    asyncio.run(check())


HEADERS = [("a", b"1"), ("a", b""), ("null", None), ("binary", b"\0\xff"), (" x=y\n", b"v"), ("trace", b"l1\r\nl2")]


@pytest.mark.slow
def test_what_is_not_edited_is_resent_exactly(ottla_broker):
    for topic in ("t", "copy"):
        ottla_broker.create_topic(topic, partitions=1)
    parts = [None, b"", b"\n a\r\nb\r\n", b"a\rb\n", b"\xff\0", b'{ "n":1.10 }', b"\x81\xa1n\xcd\0\1"]
    parts += ["\ufeff\x85\u2028&lt;".encode(), b"x" * (MAX_EDITED_BYTES + 1)]
    for part in parts:
        ottla_broker.produce("t", part, key=part, headers=HEADERS)

    async def check():
        async with visiting(ottla_broker.address) as client:
            for offset in range(len(parts)):
                page = await submit(client, f"/topics/t/records/0/{offset}/resend", target="copy")
                assert f"at offset {offset}." in page.text

    asyncio.run(check())
    assert stored(ottla_broker, "copy") == [(part, part, HEADERS) for part in parts]


@pytest.mark.slow
def test_an_edit_keeps_the_format_and_everything_else(ottla_broker, registry):
    def edit(text):
        return text.replace("3", "4")

    async def check():
        avro, protobuf = await registry.register("a", ORDER), await registry.register("p", PROTOBUF)
        guid = (await registry.version("p")).guid
        in_header = [frame_in_header(guid, b"\2\2\n\1" + text, SchemaType.PROTOBUF) for text in (b"3", b"4")]
        cases = [
            (frame(avro, b"\6"), frame(avro, b"\x08"), []),
            (frame(protobuf, b"\2\2\n\1" + b"3"), frame(protobuf, b"\2\2\n\1" + b"4"), []),
            (in_header[0][0], in_header[1][0], [in_header[0][1]]),
            (frame(protobuf, b"\0\x10\3"), frame(protobuf, b"\0\x10\4"), []),  # a field that the schema lacks
            (msgpack.packb({"n": 3}), msgpack.packb({"n": 4}), []),
            (b"3\r\nb", b"4\r\nb", []),
            (b"\xff\x03", b"\xff\x04", []),
        ]
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            for number, (before, after, named) in enumerate(cases):
                ottla_broker.produce("t", before, key=b"\xfe3", headers=HEADERS + named)
                path = f"/topics/t/records/0/{2 * number}/resend"
                await submit(client, path, value=edit, headers=lambda text: text.replace("a=1", "b=2"))
                assert stored(ottla_broker)[-1] == (b"\xfe3", after, [("b", b"2"), *HEADERS[1:], *named])
            path = "/topics/t/records/0/0/resend"
            failed = await submit(client, path, value="{}", headers=lambda text: text.replace("binary", "renamed"))
            assert list(field_errors(failed)) == ["value", "headers"]
            failed = await submit(client, path, value_form="Bytes in hex.")
            assert "another form" in field_errors(failed)["value"]

    asyncio.run(check())


def test_a_resend_accepts_every_version_of_the_targets_subject_and_no_other_schema(ottla_broker, registry):
    ottla_broker.create_topic("target", partitions=1)
    ottla_broker.create_topic("source", partitions=1)

    async def check():
        ids = [await registry.register("target-value", Schema(f'"{name}"')) for name in ("int", "long")]
        await registry.delete_version("target-value", 1)
        for schema_id in [*ids, await registry.register("source-value", Schema('"string"'))]:
            ottla_broker.produce("source", frame(schema_id, b"\x00"), key="raw, as the target has no subject for keys")
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            pages = [
                await submit(client, f"/topics/source/records/0/{one}/resend", target="target") for one in range(3)
            ]
            assert [page.status_code for page in pages] == [200, 200, 400]
            preview = await submit(client, "/topics/source/resend", target="target")
            stopped = await submit(client, preview.url)
            assert "may fail on 1 value whose schema" in text_of(stopped.text)
            assert len(stored(ottla_broker, "target")) == 2
            assert "All matches were sent" in (await confirm(client, stopped)).text

    asyncio.run(check())


def test_a_resend_creates_no_topic_and_asks_before_breaking_a_schema(ottla_broker, registry):
    ottla_broker.create_topic("orders", partitions=1)
    ottla_broker.produce("t", AGED)
    path = "/topics/t/records/0/0/resend"

    async def check():
        await registry.register("orders-value", ORDER)
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            for target in ("absent", "_schemas", "no/name"):
                assert list(field_errors(await submit(client, path, target=target))) == ["target"]
            stopped = await submit(client, path, target="orders")
            assert "orders may fail on 1 value whose schema is missing" in stopped.text
            assert stored(ottla_broker, "orders") == []
            await confirm(client, stopped)
            assert "absent" not in (await client.get("/topics")).text
        assert len(stored(ottla_broker, "orders")) == 1
        async with visiting(ottla_broker.address, is_read_only=True) as client:
            for page in ("/topics/t", "/topics/t/records/0/0"):
                assert "Resend" not in text_of((await client.get(page)).text)
            assert (await client.get(path)).status_code == 403

    asyncio.run(check())


@pytest.mark.slow
def test_the_form_writes_the_topics_message_unless_another_is_chosen(ottla_broker, registry):
    reordered = Schema(
        'syntax = "proto3"; message A { int32 n = 1; } message C {} message B { string s = 1; }', SchemaType.PROTOBUF
    )
    path = "/topics/t/produce"

    async def check():
        first = await registry.register("t-value", PROTOBUF)
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            assert "check this choice" in (await client.get(path)).text
            await submit(client, path, value='{"s": "a"}', value_message="B")
            await submit(client, path, key="k", tombstone="on")
            latest = await registry.register("t-value", reordered)
            await submit(client, path, value='{"s": "b"}')
            await submit(client, path, value='{"s": "c"}', value_message=None)  # a script from before the choice
            await submit(client, path, value='{"n": 1}', value_message="A")
            assert (await submit(client, path, value="{}", value_message="D")).status_code == 400
            assert "Value Protobuf B" in text_of((await client.get("/topics/t/records/0/0")).text)
        assert [row[1] for row in stored(ottla_broker)] == [
            *(frame(first, b"\2\2\n\1a"), None, frame(latest, b"\2\4\n\1b"), frame(latest, b"\2\4\n\1c")),
            frame(latest, b"\0\x08\1"),
        ]

    asyncio.run(check())


@pytest.mark.slow
def test_a_record_that_keeps_its_topic_and_key_keeps_its_partition(ottla_broker):
    for topic in ("t", "copy"):
        ottla_broker.create_topic(topic, partitions=6)
    ours = partition_for_key(b"ann", 6)
    theirs, chosen = (ours + 1) % 6, (ours + 2) % 6
    ottla_broker.produce("t", "original", key="ann", partition=theirs)
    path = f"/topics/t/records/{theirs}/0/resend"

    async def check():
        async with visiting(ottla_broker.address) as client:
            assert "placed in another way" in (await client.get("/topics/t/produce")).text
            await submit(client, (await submit(client, "/topics/t/resend", target="t")).url)
            await submit(client, path, tombstone="on")
            await submit(client, path, value="chosen", partition=str(chosen))
            assert "in another partition" in (await submit(client, path, value="renamed", key="bob")).text
            assert "in another partition" not in (await submit(client, path, target="copy")).text

    asyncio.run(check())
    assert Counter((record.value, record.partition) for record in ottla_broker.records("t")) == {
        **{(b"original", theirs): 2, (None, theirs): 1, (b"chosen", chosen): 1},
        (b"renamed", partition_for_key(b"bob", 6)): 1,
    }
    assert [record.partition for record in ottla_broker.records("copy")] == [ours]


def test_a_small_record_is_not_decoded_to_huge_json(ottla_broker, registry):
    item = {"type": "record", "name": "R", "fields": [{"name": "n" * 40_000, "type": "boolean"}]}

    async def check():
        schema_id = await registry.register("t-value", Schema(json.dumps({"type": "array", "items": item})))
        ottla_broker.produce("t", frame(schema_id, b"\xd0\x0f" + bytes(1001)))  # 1,000 items
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            assert "its JSON is larger than" in (await values(client, "/topics/t"))[0]
            exported = (await client.get("/topics/t/export?format=decoded")).json()
            assert "its JSON is larger than" in exported["value_error"]

    asyncio.run(check())


def test_a_tombstone_has_the_schema_id_of_the_stored_keys(ottla_broker, registry):
    async def check():
        key = frame(await registry.register("t-key", Schema('"int"')), b"\2")
        ottla_broker.produce("t", "v", key=key)
        await registry.register("t-key", Schema('"long"'))
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            await submit(client, "/topics/t/produce", key="1", tombstone="on")
        assert [row[:2] for row in stored(ottla_broker)] == [(key, b"v"), (key, None)]

    asyncio.run(check())


def test_the_form_names_a_format_that_it_displays_but_does_not_write(ottla_broker, registry):
    async def check():
        await registry.register("other", Schema('"int"'))
        guid = (await registry.version("other")).guid
        async with visiting(ottla_broker.address, registry=with_registry(registry.url)) as client:
            for value, headers, note in (
                (b'{"schema": null, "payload": 1}', [], "in Connect's envelope"),
                (msgpack.packb({"n": 1}), [], "as MessagePack"),
                (b"\2", [("__value_schema_id", b"\1" + UUID(guid).bytes)], "schema in a header"),
            ):
                ottla_broker.produce("t", value, headers=headers)
                assert note in text_of((await client.get("/topics/t/produce")).text)

    asyncio.run(check())
