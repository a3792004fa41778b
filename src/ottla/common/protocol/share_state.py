"""Uniform access to the five share state APIs, whose messages differ only in the fields of their partition entries."""

from collections.abc import Mapping
from functools import cache
from typing import Any, cast

from ottla.common.protocol.schema import Field, Struct, StructType

_NUMBERS = ("state_epoch", "leader_epoch", "start_offset", "delivery_complete_count")
_BATCH = ("first_offset", "last_offset", "delivery_state", "delivery_count")


def add_entry(parent: Struct, array: str, values: Mapping[str, Any]) -> Any:
    """Append an entry with those of `values` that it has fields for, and return it. `runs` become state batches."""
    entry_type = cast(StructType, _fields(type(parent))[array].of)
    fields = _fields(entry_type)
    entry = entry_type(**{name: value for name, value in values.items() if name in fields})
    for run in values.get("runs", ()) if "state_batches" in fields else ():
        add_entry(entry, "state_batches", dict(zip(_BATCH, run, strict=True)))
    getattr(parent, array).append(entry)
    return entry


def read_entry(entry: Struct) -> tuple[dict[str, int], list[list[int]]]:
    """Return the state fields that a partition entry has, and its state batches."""
    numbers = {name: getattr(entry, name) for name in _NUMBERS if hasattr(entry, name)}
    return numbers, [[getattr(batch, name) for name in _BATCH] for batch in getattr(entry, "state_batches", ())]


@cache
def _fields(struct: Any) -> dict[str, Field]:
    return {field.name: field for field in struct.SCHEMA.fields}
