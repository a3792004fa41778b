"""The record filter of the console's search and of `ottla consume`."""

from __future__ import annotations

from ottla.records.record import Record
from ottla.search.conditions import FieldFilter
from ottla.search.decoding import Decoder
from ottla.search.fields import Fields
from ottla.search.matching import TextFilter


class RecordFilter:
    """Text to find, and conditions on fields. A record must match all of them, and an empty filter is false.

    Attributes:
        doubt: A warning if the conditions may be read in another way than they were meant.
    """

    def __init__(self, text: str = "", part: str = "", *where: str) -> None:
        """`part` is where `text` is looked for: "key", "value", "headers" or "" for all. Raises `SearchError`."""
        self._text = TextFilter(text) if text else None
        self._part = part
        self._fields = [FieldFilter(conditions) for conditions in where if conditions.strip()]
        self.doubt = next((one.doubt for one in self._fields if one.doubt), "")

    def __bool__(self) -> bool:
        return bool(self._text or self._fields)

    def matches(self, record: Fields) -> bool:
        if self._text is not None and not self._has_text(self._text, record):
            return False
        return all(one.matches(record) for one in self._fields)

    async def matches_record(self, decoder: Decoder, record: Record) -> bool:
        """Like `matches`, after decoding. It serves the command line, so it parses records of any size."""
        return self.matches(Fields(*await decoder.decode(record), record.headers, is_bounded=False))

    def _has_text(self, text: TextFilter, record: Fields) -> bool:
        for name, part in (("value", record.value), ("key", record.key)):
            if self._part in ("", name) and any(map(text.matches, filter(None, (part.data, part.unconverted)))):
                return True
        if not record.headers or self._part not in ("", "headers"):
            return False
        return any(text.matches(name.encode(errors="replace") + b"=" + (data or b"")) for name, data in record.headers)
