import pytest

from ottla.common.schemas.model import InvalidValue, Reference, SchemaType
from ottla.common.schemas.wire import Framed, frame, frame_in_header, guid_of, unframe

GUID = "000102030405060708090a0b0c0d0e0f"
DASHED = "00010203-0405-0607-0809-0a0b0c0d0e0f"
HEADER = b"\x01" + bytes(range(16))


def test_an_id_precedes_the_payload():
    assert frame(258, b"data") == b"\0\0\0\x01\x02data"
    assert unframe(b"\0\0\0\x01\x02data") == Framed(b"data", id=258)
    assert unframe(b"\0\0\0\0\x07") == Framed(b"", id=7)


@pytest.mark.parametrize("data", [b"", b"\0\0\0\0", b"\x01short", b'{"plain": "json, long enough"}'])
def test_other_data_names_no_schema(data):
    assert unframe(data) is None


def test_keys_and_values_have_their_own_header():
    assert frame_in_header(GUID, b"data", SchemaType.AVRO) == (b"data", ("__value_schema_id", HEADER))
    _, header = frame_in_header(GUID, b"data", SchemaType.AVRO, is_key=True)
    assert unframe(b"data", [header], is_key=True) == Framed(b"data", guid=DASHED)
    assert unframe(b"data", [header]) is None


def test_the_last_header_takes_precedence_over_a_prefix():
    headers = [("__value_schema_id", b"stale"), ("__value_schema_id", HEADER)]
    assert unframe(bytes(6), headers) == Framed(bytes(6), guid=DASHED)


@pytest.mark.parametrize("indexes", [b"\0", b"\x04\x02\x80\x01"])
def test_message_indexes_travel_in_the_header(indexes):
    data, header = frame_in_header(GUID, indexes + b"\x08\x01", SchemaType.PROTOBUF)
    assert (data, header[1]) == (b"\x08\x01", HEADER + indexes)
    assert unframe(data, [header]).payload == indexes + b"\x08\x01"


def test_a_malformed_header_is_an_error():
    with pytest.raises(InvalidValue, match="__value_schema_id"):
        unframe(b"data", [("__value_schema_id", HEADER[:-1])])


def test_every_part_of_a_reference_changes_the_guid():
    variants = [[], [Reference("a", "s", 1)], [Reference("b", "s", 1)], [Reference("a", "t", 1)]]
    assert len({guid_of('"int"', each) for each in [*variants, [Reference("a", "s", 2)]]}) == 5
