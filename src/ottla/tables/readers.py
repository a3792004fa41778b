"""The interface of a format's decoder, and its forms for text and bytes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Final

import pyarrow as pa

from ottla.tables.columns import converted
from ottla.tables.errors import Path, Unfit

MAX_SCHEMA_FIELDS: Final = 10_000
"""Each use of a named type counts, because a short schema can otherwise expand to billions of columns."""


class FormatReader(ABC):
    """Decodes many keys or values that were written with the same schema."""

    @abstractmethod
    def type_of(self, payloads: list[bytes]) -> pa.DataType:
        """Return a type for the valid payloads."""

    @abstractmethod
    def read(self, payloads: list[bytes], target: pa.DataType) -> pa.Array:
        """Return one value for each payload. Raises `Unfit` if any of them does not fit."""

    def problem_of(self, payload: bytes, target: pa.DataType) -> str | None:
        """Return why a payload does not fit, if that is much cheaper to find out than with `read`."""
        return None


class TypedReader(FormatReader):
    """A reader whose schema fixes the type."""

    type: pa.DataType
    defaults: Mapping[Path, pa.Array] = {}

    @abstractmethod
    def decode(self, payloads: list[bytes]) -> pa.Array:
        """Return an array of `type`. Raises `Unfit`."""

    def type_of(self, payloads: list[bytes]) -> pa.DataType:
        return self.type

    def read(self, payloads: list[bytes], target: pa.DataType) -> pa.Array:
        return converted(self.decode(payloads), target, self.defaults)


class PlainReader(TypedReader):
    """Reads text or bytes."""

    def __init__(self, kind: pa.DataType) -> None:
        self.type = kind

    def decode(self, payloads: list[bytes]) -> pa.Array:
        try:
            return pa.array(payloads, pa.binary()).cast(self.type)
        except pa.ArrowInvalid:
            raise Unfit("it is not UTF-8 text; choose the format bytes") from None
