"""A batch is explained as each of its records would be, up to the first one that needs a request or a warning."""

import asyncio

import pytest

from ottla.client.registry import RecordDecoder, RegistryClient, Schema
from ottla.client.registry.decoder import explain, explain_at_once
from ottla.client.registry.explaining import printed
from ottla.common.inputs.json_lines import json_lines
from ottla.common.records.record import Record
from ottla.common.schemas.wire import VALUE_HEADER, frame
from ottla.model import TopicPartition

pytestmark = pytest.mark.slow

PARTITION = TopicPartition("t", 0)


def test_a_batch_is_explained_like_its_records_up_to_the_first_problem(ottla_broker):
    async def check():
        async with RegistryClient(ottla_broker.registry_url) as registry:
            number = await registry.register("numbers", Schema('"long"'))
            text = await registry.register("texts", Schema('"string"'))
            message = await registry.register("p", Schema('syntax = "proto3"; message M { int32 n = 1; }', "PROTOBUF"))
        looks_like_number = frame(number, b"")
        good = [
            Record(0, 0, b"plain", frame(number, b"\x0e")),
            Record(1, 0, frame(text, b"\x02k"), frame(number, b"\x10")),
            Record(2, 0, None, looks_like_number, ((VALUE_HEADER, frame(text, b"\x0a")),)),
            Record(3, 0, b"", None),
            Record(4, 0, None, frame(message, b"\0\x08\x01")),
        ]
        async with RegistryClient(ottla_broker.registry_url) as registry:
            decoder = RecordDecoder(registry)
            assert explain_at_once(decoder, good) == []
            expected = json_lines(PARTITION, [await explain(decoder, record) for record in good])
            for bad in (b"plain", frame(number, b"\xff"), frame(999, b""), frame(message, b"\0\x10\x01")):
                batch = [*good, Record(5, 0, None, bad), *good]
                assert json_lines(PARTITION, explain_at_once(decoder, batch)) == expected
        return expected

    assert '"value":8,"value_schema":{"id":1,"type":"AVRO"}' in asyncio.run(check())[1]


def test_stored_json_keeps_its_digits_and_the_text_of_its_strings():
    stored = b'\xef\xbb\xbf{ "a, b" :\n[1.10 , "\\u00e9: \\" ", ""]}'
    assert printed(None, stored, "").decode() == '{"a, b":[1.10,"é: \\" ",""]}'
    assert printed(None, stored, " ").decode() == '{"a, b": [1.10, "é: \\" ", ""]}'
