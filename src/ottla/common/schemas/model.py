"""What the three schema formats have in common. This module needs none of the `schemas` extra's libraries."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Self

ABSENT = sentinel("ABSENT")
"""In a column of values, a record that leaves the field out."""


class SchemaType(StrEnum):
    """A schema format, named as in the registry's API."""

    AVRO = "AVRO"
    JSON = "JSON"
    PROTOBUF = "PROTOBUF"


class InvalidSchema(ValueError):
    """A schema is malformed, lacks a reference or exceeds a limit."""


class InvalidValue(ValueError):
    """A value or its encoding does not match its schema.

    Attributes:
        path: The field names, map keys and array indexes that lead to the fault. Empty for the value as a whole.
        problem: The message without that path.
    """

    def __init__(self, *args: object, path: tuple[str | int, ...] = (), problem: str | None = None) -> None:
        super().__init__(*args)
        self.path = path
        self.problem = str(self) if problem is None else problem


@dataclass(frozen=True, slots=True)
class Reference:
    """Gives the name by which one schema uses a version of another subject."""

    name: str
    subject: str
    version: int


@dataclass(frozen=True, slots=True)
class Source:
    """A schema's text, with the sources of its direct references by reference name."""

    type: SchemaType
    text: str
    references: tuple[tuple[str, Source], ...] = ()


@dataclass(frozen=True, slots=True)
class Incompatibility:
    """A reason why a reader cannot read a writer's data: the field, the rule's name and an explanation."""

    path: str
    rule: str
    message: str


class ParsedSchema(ABC):
    """A valid schema with its references resolved."""

    @abstractmethod
    def printed(self, *, normalize: bool = False) -> str:
        """Return the text that a registry stores. With `normalize`, equivalent spellings give the same text."""

    @abstractmethod
    def incompatibilities(self, writer: Self, *, lenient: bool = False) -> list[Incompatibility]:
        """Return why this schema cannot read what `writer` wrote. `lenient` lets open JSON objects gain properties."""

    @abstractmethod
    def decode(self, payload: bytes, *, as_json: bool = False) -> Any:
        """Decode what follows the schema id in a key or value. Raises `InvalidValue`.

        The result holds Python's own types, or with `as_json` only what `json.dumps` accepts.
        """

    def decode_named(self, payload: bytes) -> Any:
        """Like `decode`, but each Avro record or Protobuf message is a dict whose attribute `name` has its type."""
        return self.decode(payload)

    @abstractmethod
    def encode(self, value: Any, *, from_json: bool = False, message: str | None = None) -> bytes:
        """Invert `decode`. `message` selects a Protobuf message other than the first. Raises `InvalidValue`."""

    def encode_columns(self, columns: Mapping[str, Sequence[Any]]) -> list[bytes] | None:
        """Encode many records at once, as `encode` does with `from_json`. There is a column for each given field.

        Return None if they must be encoded one by one, as they must if one of them is invalid.
        """
        return None

    def message_names(self, *, nested: bool = True) -> list[str]:
        """Return the full names of a Protobuf schema's messages, in their order. Other formats have none."""
        return []

    def message_of(self, payload: bytes) -> str | None:
        """Return the `message` with which `encode` writes a valid payload again, if it needs one."""
        return None

    def has_unknown_fields(self, payload: bytes) -> bool:
        """Return whether `decode` skips a part of a valid payload, as Protobuf does with what its schema lacks."""
        return False

    def without_length(self, payload: bytes) -> bytes:
        """Remove the length that earlier releases wrote before a value of the Avro schema "bytes", if it is there."""
        return payload
