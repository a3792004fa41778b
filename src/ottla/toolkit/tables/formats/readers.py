"""The interface of a format's decoder, and its forms for text and bytes."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import pyarrow as pa

from ottla.toolkit.tables.columns import (
    NUMERAL,
    ReadAs,
    converted,
    decimal_for,
    leaves_of,
    mapped,
    merged,
    replaced,
    values_at,
)
from ottla.toolkit.tables.errors import Path, Unfit

MAX_SCHEMA_FIELDS: Final = 10_000
"""Each use of a named type counts, because a short schema can otherwise expand to billions of columns."""


class FormatReader(ABC):
    """Decodes many keys or values that were written with the same schema."""

    @abstractmethod
    def learn(self, payloads: list[bytes]) -> pa.DataType:
        """Return a type for the valid payloads of this call and of all earlier ones."""

    @abstractmethod
    def read(self, payloads: list[bytes], target: ReadAs) -> pa.Array:
        """Return one value for each payload. Raises `Unfit` if any of them does not fit."""

    def take_revision(self) -> bool:
        """Return whether `learn` has skipped payloads since the last call that might not fit its present type."""
        return False

    def problem_of(self, payload: bytes, target: ReadAs) -> str | None:
        """Return why a payload does not fit, if that is much cheaper to find out than with `read`."""
        return None


class TypedReader(FormatReader):
    """A reader whose schema fixes the type, except for the digits of each `NUMERAL`."""

    type: pa.DataType
    defaults: Mapping[Path, pa.Array] = {}
    _learnt: pa.DataType = pa.null()

    @abstractmethod
    def decode(self, payloads: list[bytes]) -> pa.Array:
        """Return an array of `type`. Raises `Unfit`."""

    def learn(self, payloads: list[bytes]) -> pa.DataType:
        if all(leaf != NUMERAL for _, leaf in leaves_of(self.type)):
            return self.type
        self._learnt = merged(self._learnt, replaced(self.type, {NUMERAL: pa.null()}))
        try:
            self._learn_digits(payloads)
        except Unfit:  # reported when the record is read
            for payload in payloads:
                with suppress(Unfit):
                    self._learn_digits([payload])
        return self._learnt

    def _learn_digits(self, payloads: list[bytes]) -> None:
        def type_at(path: Path, leaf: pa.DataType) -> pa.DataType:
            if leaf != NUMERAL:
                return leaf
            parts = [text.lstrip("-").partition(".") for text in values_at(array, path).drop_null().to_pylist()]
            if not parts:
                return pa.null()
            return decimal_for(max(len(whole) for whole, _, _ in parts), max(len(rest) for _, _, rest in parts))

        array = self.decode(payloads)
        self._learnt = merged(self._learnt, mapped(self.type, type_at))

    def read(self, payloads: list[bytes], target: ReadAs) -> pa.Array:
        return converted(self.decode(payloads), target, self.defaults)


class PlainReader(TypedReader):
    """Reads text or bytes. With `is_guess`, text turns to bytes if it is not UTF-8."""

    def __init__(self, kind: pa.DataType, *, is_guess: bool = False) -> None:
        self.type, self._is_guess = kind, is_guess

    def learn(self, payloads: list[bytes]) -> pa.DataType:
        try:
            self.decode(payloads if self._is_guess else [])
        except Unfit:
            self.type = pa.binary()
        return self.type

    def decode(self, payloads: list[bytes]) -> pa.Array:
        try:
            return pa.array(payloads, pa.binary()).cast(self.type)
        except pa.ArrowInvalid:
            raise Unfit("it is not UTF-8 text; choose the format bytes") from None
