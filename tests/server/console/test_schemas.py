"""Schema pages, and records that a registry decodes."""

import asyncio
import json
import re
import threading

import pytest

from ottla.client.registry import RecordDecoder, Reference, RegistryClient, Schema, SchemaType
from ottla.common.records.record import Record
from ottla.common.schemas import extra
from ottla.common.schemas.wire import frame, frame_in_header
from ottla.server.console.settings import RegistryTarget
from ottla.testing import EmbeddedBroker
from ottla.toolkit.search import decoding
from tests.server.console.support import rows, text_of, values, visiting, with_registry
from tests.support.ports import find_free_port
from tests.support.process import OTTLA, refused
from tests.support.web import csrf_token, request, standalone_console

NAME = {"name": "name", "type": "string"}
AGE = {"name": "age", "type": "int", "default": 0, "doc": "<img src=x>"}
MULLER = b"\x0eM\xc3\xbcller"


def avro(*fields):
    return Schema(json.dumps({"type": "record", "name": "Customer", "fields": fields}))


@pytest.fixture
def registry(ottla_broker):
    ottla_broker.create_topic("t", partitions=1)
    return RegistryClient(ottla_broker.registry_url)


@pytest.fixture
def visit(ottla_broker, registry):
    return lambda url=registry.url: visiting(ottla_broker.address, registry=with_registry(url))


@pytest.mark.slow
def test_all_formats_are_decoded_and_searched_as_displayed(ottla_broker, registry, visit):
    async def check():
        protobuf = Schema('syntax = "proto3"; message C { string name = 1; }', SchemaType.PROTOBUF)
        for schema, payload in (
            (avro(NAME), MULLER),
            (protobuf, b"\0\n\x07M\xc3\xbcller"),
            (Schema('{"type": "object"}', SchemaType.JSON), rb'{"name":"M\u00fcller"}'),
        ):
            data = frame(await registry.register(schema.type, schema), payload)
            ottla_broker.produce("t", data, key=data)
        guid = (await registry.version("AVRO")).guid
        value, header = frame_in_header(guid, MULLER, SchemaType.AVRO)
        ottla_broker.produce("t", value, headers=[header])
        ottla_broker.produce("t", b"plain", key=(7).to_bytes(8))
        async with visit() as client:
            shown = '{"name": "Müller"}'
            assert await values(client, "/topics/t", q='"name": "müller"') == [shown] * 4
            assert await values(client, "/topics/t", where="key.name = Müller") == [shown] * 3
            assert "Not decoded" not in (await client.get("/topics/t")).text
            assert f"/schemas/id?id={guid}" in (await client.get("/topics/t/records/0/3")).text
            assert "Customer" in (await client.get(f"/schemas/id?id={guid}")).text
            assert "00 00 00 00 01 0e 4d" in (await client.get("/topics/t/records/0/0?view=hex")).text
            assert (await client.get("/topics/t/records/0/0?download=value")).content == frame(1, MULLER)

    asyncio.run(check())


def test_decoded_json_keeps_its_digits(ottla_broker, registry, visit):
    async def check():
        schema_id = await registry.register("t-value", Schema('{"type": "object"}', SchemaType.JSON))
        ottla_broker.produce("t", frame(schema_id, b'{"n":1234567890123456.789}'))
        async with visit() as client:
            assert await values(client, "/topics/t", where="n = 1234567890123456.789") == [
                '{"n": 1234567890123456.789}'
            ]
            assert "1234567890123456.789" in (await client.get("/topics/t/records/0/0")).text

    asyncio.run(check())


def test_an_undecodable_record_is_raw_with_the_reason(ottla_broker, registry, visit):
    async def check():
        ottla_broker.produce("t", frame(await registry.register("t-value", avro(NAME)), b"\x7f"))
        ottla_broker.produce("t", frame(99, b"\x02"))
        ottla_broker.produce("t", b"text", headers={"__value_schema_id": b"?"})
        async with visit() as client:
            mismatch, unknown, malformed = await values(client, "/topics/t")
            assert mismatch.startswith("hex 00 00 00 00 01 7f Not decoded: it does not match schema 1")
            assert unknown.startswith("hex 00 00 00 00 63 02 Not decoded: cannot get schema 99")
            assert malformed.startswith("text Not decoded: the header __value_schema_id")
            assert "cannot get schema 99" in (await client.get("/topics/t/records/0/1")).text
        async with visit(f"http://127.0.0.1:{find_free_port()}") as client:
            assert "7f Not decoded: cannot reach the schema registry" in (await values(client, "/topics/t"))[0]
            search = await client.get("/topics/t?q=absent")
            assert "3 records could not be examined, and may match. The first is partition 0, offset" in text_of(
                search.text
            )
            assert (await client.get("/schemas")).status_code == 503

    asyncio.run(check())


def test_data_that_only_resembles_schema_ids_costs_few_requests(registry, monkeypatch):
    monkeypatch.setattr(decoding, "MAX_FAILED_IDS", 2)

    async def check():
        known = await registry.register("t-value", avro(NAME))
        decoder = decoding.decoder_for("t", registry)
        parts = [(await decoder.decode(Record(0, 0, None, frame(id, MULLER))))[1] for id in (known, 7, 8, 9, 7, known)]
        assert [part.problem.partition(" ")[0] for part in parts] == ["", "cannot", "cannot", "schema", "cannot", ""]

    asyncio.run(check())


def test_large_values_are_decoded_off_the_event_loop(registry, monkeypatch):
    threads, decode = [], RecordDecoder.decode

    def spy(*arguments, **options):
        threads.append(threading.current_thread())
        return decode(*arguments, **options)

    monkeypatch.setattr(RecordDecoder, "decode", spy)

    async def check():
        schema_id = await registry.register("t-value", Schema('{"type": "string"}', SchemaType.JSON))
        decoder = decoding.decoder_for("t", registry)
        large, huge = (b'"%b"' % (b"x" * size) for size in (decoding.THREAD_BYTES, decoding.MAX_DECODED_BYTES))
        key, value = await decoder.decode(Record(0, 0, frame(schema_id, large), frame(schema_id, huge)))
        assert (key.data, value.problem) == (large, "it is larger than 4 MiB; use ottla consume")
        assert threading.current_thread() not in threads

    asyncio.run(check())


@pytest.mark.slow
def test_subjects_versions_references_and_differences(registry, visit):
    async def check():
        name = "../<b>?#%2F"
        for schema in (avro(NAME), avro(NAME, AGE)):
            await registry.register(name, schema)
        await registry.register("list", Schema('["null", "Customer"]', references=[Reference("Customer", name, 2)]))
        async with visit() as client:
            assert rows(await client.get("/schemas?q=<B>")) == [[name, "Avro", "BACKWARD", "2", "2"]]
            assert rows(await client.get("/schemas/subject?name=list")) == [["Customer", name, "2"]]
            assert rows(await client.get("/schemas/id?id=1")) == [[name, "1"]]
            first = await client.get("/schemas/subject", params={"name": name, "version": 1})
            assert '"age"' not in text_of(first.text)
            for query, tag in (({}, "ins"), ({"base": 2, "version": 1}, "del")):
                page = (await client.get("/schemas/differences", params={"name": name, **query})).text
                assert '"doc": "<img src=x>"' in text_of("".join(re.findall(f"<{tag}.*", page)))
                assert "<img src=x>" not in page
            assert "has one version" in (await client.get("/schemas/differences?name=list")).text
            statuses = {
                "subject": 400,
                "subject?name=absent": 404,
                "subject?name=%00": 404,
                "subject?name=list&version=9": 404,
                "differences?name=list&base=x": 400,
                "id?id=99": 404,
                "id?id=../1": 400,
            }
            assert {path: (await client.get(f"/schemas/{path}")).status_code for path in statuses} == statuses

    asyncio.run(check())


@pytest.mark.parametrize("url", [None, "http://127.0.0.1:1"], ids=["no registry", "no extra"])
def test_without_a_registry_the_console_says_how_to_get_one(ottla_broker, monkeypatch, url):
    monkeypatch.setattr(extra, "find_spec", lambda name: None)
    ottla_broker.produce("t", frame(1, b"\x02"))

    async def check():
        async with visiting(ottla_broker.address, registry=url and RegistryTarget(url)) as client:
            assert await values(client, "/topics/t") == ["hex 00 00 00 00 01 02"]
            assert "how to get a registry" in (await client.get("/topics/t/records/0/0")).text
            assert 'pip install "/path/to/ottla[schemas]"' in (await client.get("/schemas")).text

    asyncio.run(check())


@pytest.mark.slow
def test_a_standalone_console_passes_a_login_to_the_registry_only_if_asked():
    with EmbeddedBroker(secure=True) as broker:
        config, url = broker.client_config(), broker.registry_url
        form = {name: config[f"sasl.{key}"] for name, key in (("user", "username"), ("password", "password"))}
        flags = ["--login", "--registry", url, *(f"-X{name}={value}" for name, value in config.items())]
        flags += ["-Xhttp.read.timeout.ms=60000", "-Xdefault.api.timeout.ms=60000"]

        def status(*more):
            with standalone_console(broker.address, *flags, *more) as console:
                login = form | {"mechanism": config["sasl.mechanism"], "csrf": csrf_token(console, "/login")}
                cookie = request(console, "/login", login).headers["Set-Cookie"].partition(";")[0]
                return request(console, "/schemas", Cookie=cookie).status

        assert status() == 403
        assert status("--registry-login") == 200
        assert status("-Xbasic.auth.user.info={user}:{password}".format(**form)) == 200
        code, message = refused([*OTTLA, "console", *flags, "-Xbasic.auth.credentials.source=SASL_INHERIT"])
        assert (code, "use --registry-login" in message) == (2, True)
