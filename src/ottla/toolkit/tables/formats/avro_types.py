"""Which Avro types are times or decimals: by their logical type, or by the name that Kafka Connect's converter adds."""

import re
from typing import Any, Final

import pyarrow as pa

from ottla.common.schemas.avro.logical import logical_type
from ottla.toolkit.tables.formats.connect import LOGICAL_TYPES

_UNITS: Final = {"millis": "ms", "micros": "us", "nanos": "ns"}
_TIMES: Final = {
    ("int", "date"): pa.date32(),
    ("int", "time-millis"): pa.time32("ms"),
    ("long", "time-micros"): pa.time64("us"),
    **{("long", f"timestamp-{name}"): pa.timestamp(unit, "UTC") for name, unit in _UNITS.items()},
    **{("long", f"local-timestamp-{name}"): pa.timestamp(unit) for name, unit in _UNITS.items()},
}
_CONNECT_TIMES: Final = {
    ("int" if kind == pa.date32() else "long", name): kind
    for name, kind in LOGICAL_TYPES.items()
    if pa.types.is_temporal(kind)
}


def time_type(node: Any) -> pa.DataType | None:
    """Return the type of a date, time or timestamp, whose stored count is that of the Arrow type."""
    logical, name = (str(node.props.get(key)) for key in ("logicalType", "connect.name"))
    return _TIMES.get((node.type, logical)) or _CONNECT_TIMES.get((node.type, name))


def decimal_scale(node: Any) -> int | None:
    """Return the scale of a decimal that is stored as bytes."""
    if logical_type(node) == "decimal":
        return int(node.props.get("scale", 0))
    match node.props:
        case {"connect.name": "org.apache.kafka.connect.data.Decimal", "connect.parameters": {"scale": scale}}:
            return int(scale) if node.type == "bytes" and re.fullmatch(r"-?[0-9]{1,3}", str(scale)) else None
    return None


def is_variable_decimal(node: Any) -> bool:
    """Return whether this is Debezium's record of a scale and digits, as for PostgreSQL's plain `numeric`."""
    names = (getattr(node, "fullname", ""), node.props.get("connect.name"))
    if "io.debezium.data.VariableScaleDecimal" not in names:
        return False
    parts = [(field.name, field.type.type) for field in getattr(node, "fields", ())]
    return parts == [("scale", "int"), ("value", "bytes")]
