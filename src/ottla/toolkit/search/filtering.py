"""The record filter of the console's search and of `ottla consume`."""

import asyncio
from functools import partial

from ottla.toolkit.search.comparing import is_odd_name
from ottla.toolkit.search.conditions import FieldFilter, Test, all_hold
from ottla.toolkit.search.decoding import THREAD_BYTES
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fields import FieldPath, Fields
from ottla.toolkit.search.matching import TextFilter


class RecordFilter:
    """Text to find, and conditions on fields, for one search. A record must match all, and an empty filter is false.

    A record matches, does not match, or could not be examined. The last raises `Unexaminable`, so that no caller can
    take it for the second.

    Attributes:
        doubt: A warning if the conditions may be read in another way than they were meant.
        odd_name: The first name of a field that may be a mistyped condition.
        has_examined: Whether it has been given a record.
    """

    def __init__(self, text: str = "", part: str = "", *where: str) -> None:
        """`part` is where `text` is looked for: "key", "value", "headers" or "" for all. Raises `SearchError`."""
        self._part = part
        filters = [FieldFilter(conditions) for conditions in where if conditions.strip()]
        self._tests: list[Test] = [partial(self._has_text, TextFilter(text))] if text else []
        self._tests += [one.matches for one in filters]
        self._unseen = list({path.text: path for one in filters for path in one.paths}.values())
        self.doubt = next((one.doubt for one in filters if one.doubt), "")
        self.odd_name = next((path.text for path in self._unseen if is_odd_name(path)), "")
        self.has_examined = False

    def __bool__(self) -> bool:
        return bool(self._tests)

    @property
    def absent_fields(self) -> list[str]:
        """The fields that no record has had so far, which are probably misspelled. There are none before a record."""
        return [path.text for path in self._unseen] if self.has_examined else []

    def matches(self, record: Fields) -> bool:
        """Raises `Unexaminable`."""
        self.has_examined = True
        if self._unseen:
            self._unseen = [path for path in self._unseen if not _may_have(record, path)]
        return all_hold(self._tests, record)

    async def examine(self, record: Fields) -> bool:
        """Like `matches`, but in a thread for a large record, so that other tasks run meanwhile."""
        if self._tests and len(record.key.data or b"") + len(record.value.data or b"") > THREAD_BYTES:
            return await asyncio.to_thread(self.matches, record)
        return self.matches(record)

    def _has_text(self, text: TextFilter, record: Fields) -> bool:
        problem = ""
        for name, part in (("value", record.value), ("key", record.key)):
            if self._part not in ("", name):
                continue
            if any(map(text.matches, filter(None, (part.data, part.unconverted)))):
                return True
            if not (name == "key" and part.is_mismatch):  # binary numbers and UUIDs often start like a schema id
                problem = problem or part.problem
        if record.headers and self._part in ("", "headers"):
            headers = (name.encode(errors="replace") + b"=" + (data or b"") for name, data in record.headers)
            if any(map(text.matches, headers)):
                return True
        if problem:
            raise Unexaminable(problem)
        return False


def _may_have(record: Fields, path: FieldPath) -> bool:
    try:
        stored = record.unconverted
        return bool(record.select(path) or (stored and stored.select(path)) or path.obstacle(record))
    except Unexaminable:
        return True
