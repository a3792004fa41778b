"""The envelopes of Kafka Connect's JSON converter, which Debezium writes: a schema and a payload in each record."""

from typing import Any, Final

import pyarrow as pa

from ottla.toolkit.search.connect_types import readable_payload
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.tables.columns import DECIMAL_DIGITS, JSON, NUMERAL, ReadAs, array_of
from ottla.toolkit.tables.errors import Unfit
from ottla.toolkit.tables.formats.json_types import MAX_DEPTH
from ottla.toolkit.tables.formats.json_values import convert_all, parse
from ottla.toolkit.tables.formats.readers import TypedReader

_TYPES: Final = {
    "boolean": pa.bool_(),
    "int8": pa.int8(),
    "int16": pa.int16(),
    "int32": pa.int32(),
    "int64": pa.int64(),
    "float": pa.float64(),
    "double": pa.float64(),
    "string": pa.string(),
    "bytes": pa.binary(),
}
LOGICAL_TYPES: Final = {
    "org.apache.kafka.connect.data.Date": pa.date32(),
    "org.apache.kafka.connect.data.Time": pa.string(),
    "org.apache.kafka.connect.data.Timestamp": pa.timestamp("ms", "UTC"),
    "io.debezium.data.VariableScaleDecimal": NUMERAL,
    "io.debezium.time.Date": pa.date32(),
    "io.debezium.time.Time": pa.string(),  # MySQL's times may be negative or exceed 24 hours
    "io.debezium.time.MicroTime": pa.string(),
    "io.debezium.time.NanoTime": pa.string(),
    "io.debezium.time.Timestamp": pa.timestamp("ms"),
    "io.debezium.time.MicroTimestamp": pa.timestamp("us"),
    "io.debezium.time.NanoTimestamp": pa.timestamp("ns"),
}
"""For the values as `readable_payload` writes them."""


class ConnectReader(TypedReader):
    """Reads the payloads that follow one schema. Raises `ValueError` if that is not JSON."""

    def __init__(self, schema: str) -> None:
        self._schema = schema
        self.type = _type_of(parse(schema.encode()), 0)

    def decode(self, payloads: list[bytes]) -> pa.Array:
        try:
            texts = [readable_payload(self._schema, one.decode(), is_bounded=False) or one for one in payloads]
        except (Unexaminable, UnicodeDecodeError) as error:
            raise Unfit(error) from None
        return array_of(convert_all(texts, ReadAs(self.type)), self.type)


def _type_of(schema: Any, depth: int) -> pa.DataType:
    match schema if depth < MAX_DEPTH else None:
        case {"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": scale}}:
            fits = str(scale) in map(str, range(DECIMAL_DIGITS + 1))
            return pa.decimal128(DECIMAL_DIGITS, int(scale)) if fits else NUMERAL
        case {"name": str(name)} if name in LOGICAL_TYPES:
            return LOGICAL_TYPES[name]
        case {"type": "struct", "fields": [*fields]} if all(isinstance(one, dict) and "field" in one for one in fields):
            return pa.struct({str(one["field"]): _type_of(one, depth + 1) for one in fields})
        case {"type": "array", "items": items}:
            return pa.list_(_type_of(items, depth + 1))
        case {"type": "map", "keys": {"type": "string"}, "values": values}:
            return pa.map_(pa.string(), _type_of(values, depth + 1))
        case {"type": str(name)} if name in _TYPES:
            return _TYPES[name]
    return JSON
