"""Checks the text that Ottla makes of a date, a time or a UUID against the `format` of its field.

The caller's own text is not checked, because `format` is only an annotation to many programs. But the caller never
sees the text that Ottla makes, and so cannot notice that a `datetime` without a zone is no valid `date-time`.
"""

from collections.abc import Mapping
from datetime import date, time
from functools import lru_cache
from typing import Any, Self
from uuid import UUID

lazy import jsonschema_rs


class ConvertedText(str):
    """The text that Ottla has made of a value."""

    has_missed_a_format = False
    own_format: str | None = None
    """For a `ModelText`, the format that its model gives it."""

    def fits(self, format_name: str) -> bool:
        """Return whether the text has this format. It has any format that the standard does not define."""
        is_valid = format_name == self.own_format or _validator_of(format_name).is_valid(str(self))
        self.has_missed_a_format |= not is_valid
        return is_valid


class ModelText(date):
    """The text that a model has made of a date or time. `encode` checks it as its own, and keeps its spelling.

    The text always fits `own_format`, which the model's own schema declares for it. Pydantic calls 09:00 a `time`
    although that format needs a zone, and a model must be able to write to the schema that it has registered.
    """

    _text: str
    own_format: str

    def __new__(cls, text: str, own_format: str) -> Self:
        self = super().__new__(cls, 1, 1, 1)
        self._text = text
        self.own_format = own_format
        return self

    def isoformat(self) -> str:
        return self._text


def mark_converted(value: Any, document: Any, found: list[ConvertedText]) -> Any:
    """Return the JSON `document` of `value` with a `ConvertedText` for each conversion, and add those to `found`."""
    if isinstance(value, date | time | UUID):
        text = ConvertedText(document)
        if isinstance(value, ModelText):
            text.own_format = value.own_format
        found.append(text)
        return text
    if isinstance(value, Mapping):
        pairs = zip(value.values(), document.items(), strict=False)
        return {name: mark_converted(item, written, found) for item, (name, written) in pairs}
    if isinstance(value, list | tuple):
        return [mark_converted(item, written, found) for item, written in zip(value, document, strict=True)]
    return document


@lru_cache(maxsize=128)
def _validator_of(format_name: str) -> jsonschema_rs.Validator:
    return jsonschema_rs.Draft202012Validator({"format": format_name}, validate_formats=True)
