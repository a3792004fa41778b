"""Builds the response that fails a whole request with one error, for any API and version.

The error goes into the top-level field if the version has one, and into an entry for each topic, partition or other
item of the request if the API reports errors that way.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, cast

from ottla.common.protocol.apis import API
from ottla.common.protocol.messages.alter_user_scram_credentials import AlterUserScramCredentialsResponse
from ottla.common.protocol.schema import Field, Message, Struct, StructType
from ottla.errors import KafkaError
from ottla.server.broker.runtime.time_slices import Steps, run_to_completion
from ottla.server.dialects.kafka.entries import (
    NUMBER_FIELDS,
    TOPIC_FIELDS,
)
from ottla.server.dialects.kafka.errors import CloseConnection
from ottla.server.dialects.kafka.served_apis import SERVED_APIS

ENTRIES_PER_STEP: Final = 256

_NAMES: Final = (*TOPIC_FIELDS, "user", "group_id", "key", "transactional_id")
_IDENTIFIERS: Final[dict[str, Sequence[str]]] = {
    **dict.fromkeys(_NAMES, _NAMES),
    **dict.fromkeys(NUMBER_FIELDS, NUMBER_FIELDS),
    **{name: (name,) for name in ("topic_id", "resource_type", "producer_id", "entity")},
}
"""The fields that identify a response entry, with the names that they may have in the request."""

_UNKNOWN_NUMBERS: Final = frozenset(
    {"base_offset", "high_watermark", "low_watermark", "committed_offset", "producer_epoch", "node_id", "port"}
)


def error_response(request: Message, version: int, error: KafkaError) -> Message:
    """Return the response that fails all of `request` with `error`.

    Raises:
        CloseConnection: For Produce with acks=0, which has no other way to report an error.
    """
    return run_to_completion(error_response_in_steps(request, version, error))


def error_response_in_steps(request: Message, version: int, error: KafkaError) -> Steps[Message]:
    """As `error_response`, for requests of any size."""
    key = cast(int, type(request).SCHEMA.key)
    if getattr(request, "acks", None) == 0:
        raise CloseConnection(f"a Produce request with acks=0 failed: {error.name}")
    values: dict[str, object] = {
        **dict.fromkeys(_UNKNOWN_NUMBERS, -1),
        "error_code": error.code,
        "partition_error_code": error.code,
        "error_message": str(error),
        **SERVED_APIS[key].error_fields,
    }
    builder = _Builder(version, values)
    response_type = API[key].response
    response = response_type(**builder.constants(response_type))
    for path in SERVED_APIS[key].entries.split(","):
        yield from builder.mirror([request], [response], path.split())
    if isinstance(response, AlterUserScramCredentialsResponse):  # one result per user, not per credential
        response.results = list({result.user: result for result in response.results}.values())
    return response


class _Builder(NamedTuple):
    version: int
    values: dict[str, object]

    def fields(self, struct: StructType) -> dict[str, Field]:
        return {field.name: field for field in struct.SCHEMA.fields if self.version in field.versions}

    def constants(self, struct: StructType) -> dict[str, Any]:
        """Return those of `values` that a struct can hold in this version."""
        return {
            name: self.values[name]
            for name, field in self.fields(struct).items()
            if name in self.values and (self.values[name] is not None or self.version in field.nullable)
        }

    def mirror(self, sources: list[Any], targets: list[Struct], path: list[str]) -> Steps[None]:
        """Give each target an entry for every item of its source, one level of `path` at a time."""
        if not path or not targets:
            return
        source_name, _, target_name = path[0].partition(">")
        array = self.fields(type(targets[0])).get(target_name or source_name)
        if array is None:
            return
        entry_type = cast(StructType, array.of)
        constants = self.constants(entry_type)
        identifiers = [name for name in self.fields(entry_type) if name in _IDENTIFIERS]
        items, entries = [], []
        for source, target in zip(sources, targets, strict=True):
            for item in _items(source, source_name):
                items.append(item)
                entries.append(entry_type(**(_identity(item, identifiers) | constants)))
                getattr(target, array.name).append(entries[-1])
                if len(entries) % ENTRIES_PER_STEP == 0:
                    yield
        yield from self.mirror(items, entries, path[1:])


def _items(source: Struct, dotted_name: str) -> list[Any]:
    items: list[Any] = [source]
    for name in dotted_name.split("."):
        items = [inner for outer in items for inner in getattr(outer, name) or ()]
    return items


def _identity(item: object, identifiers: list[str]) -> dict[str, Any]:
    """Return the identifying fields for the entry of `item`, which is a struct, a name or a partition number."""
    if not isinstance(item, Struct):
        return {identifiers[0]: item}
    return {
        name: value
        for name in identifiers
        for alias in _IDENTIFIERS[name]
        if (value := getattr(item, alias, None)) is not None
    }
