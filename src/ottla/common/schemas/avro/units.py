"""Finds the fields whose numbers count in another unit after a change of an Avro schema.

Avro's resolution ignores logical types, and so does Confluent's registry. If a decimal's scale changes from 2 to 3,
both call the change compatible, but a program that reads old records with the new schema takes 12.50 for 1.250.
"""

from typing import Final

from avro.schema import Schema

from ottla.common.schemas.avro.logical import logical_type
from ottla.common.schemas.avro.resolution import Resolution
from ottla.common.schemas.avro.schema import AvroSchema
from ottla.common.schemas.comparison import SchemaFinding
from ottla.common.schemas.model import Incompatibility, ParsedSchema

_RULE: Final = "UNIT_CHANGED"
_TIME_UNITS: Final = {
    "date": "days",
    **dict.fromkeys(("time-millis", "timestamp-millis", "local-timestamp-millis"), "milliseconds"),
    **dict.fromkeys(("time-micros", "timestamp-micros", "local-timestamp-micros"), "microseconds"),
    **dict.fromkeys(("timestamp-nanos", "local-timestamp-nanos"), "nanoseconds"),
}


def changed_units(old: ParsedSchema, new: ParsedSchema) -> list[Incompatibility]:
    """Return the fields that have a unit in both versions, but not the same one."""
    if not (isinstance(old, AvroSchema) and isinstance(new, AvroSchema)):
        return []
    return [found for found in _ResolutionWithUnits().run(new.root, old.root) if found.rule == _RULE]


class _ResolutionWithUnits(Resolution):
    def differences(self, reader: Schema, writer: Schema) -> list[SchemaFinding]:
        findings = super().differences(reader, writer)
        old, new = _unit_of(writer), _unit_of(reader)
        if findings or old is None or new is None or old == new:
            return findings
        return [SchemaFinding(_RULE, f"from {old} to {new}")]


def _unit_of(type_: Schema) -> str | None:
    if logical_type(type_) == "decimal":
        return f"scale {type_.get_prop('scale') or 0}"
    return _TIME_UNITS.get(str(type_.get_prop("logicalType"))) if type_.type in ("int", "long") else None
