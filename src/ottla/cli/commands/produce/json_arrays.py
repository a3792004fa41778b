"""Notice input that is one JSON array, whose elements the user probably wants as records."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, TypeVar

from ottla.cli.common.output import Refused
from ottla.inputs.doubts import doubt, only_warning
from ottla.schemas.json_text import load_value

_OBJECTS: Final = re.compile(rb'\s*\[\s*(\{\s*("|$)|$)')
"""The start of an array of objects. A line of a log, such as `[main] started`, does not match."""

T = TypeVar("T")


class ArrayWatch:
    """Watches the lines of one input. `file` is None for standard input.

    A line may well be meant as an array, so one that is complete draws at most a warning, and only if it is alone.
    """

    def __init__(self, file: str | None, *, sends_text: bool) -> None:
        self._file = file
        self._sends_text = sends_text
        self._first = b""
        self._count = 0
        self._has_records = False

    @property
    def advice(self) -> str:
        """How to send the elements."""
        source, argument = (self._file, f" {shlex.quote(self._file)}") if self._file else ("standard input", "")
        return f"{source} looks like one JSON array; to send its elements, pipe them in with: jq -c '.[]'{argument}"

    @property
    def may_be_array(self) -> bool:
        """Whether the input starts like an array of objects."""
        return _OBJECTS.match(self._first) is not None

    def see_first(self, line: bytes) -> None:
        """Take the first line, or the start of one that is too long."""
        self._first = line

    def add(self, lines: list[bytes]) -> None:
        """Take lines before they are sent. Raises `Doubt` if they would be pieces of an array."""
        is_cut = self._count == 0 and lines and self.may_be_array and not self._first.rstrip().endswith(b"]")
        if is_cut and self._sends_text:
            doubt(f"each line would be a record, but {self.advice}")
        if self._count < 2:
            self._count += sum(1 for line in lines if line.strip())

    def explaining(self, records: Iterable[T]) -> Iterator[T]:
        """Add the advice to a refusal of the input's first record."""
        iterator = iter(records)
        is_first, self._has_records = not self._has_records, True
        try:
            yield from islice(iterator, 1)
        except Refused as error:
            if is_first and self.may_be_array:
                raise Refused(f"{error}; {self.advice}") from None
            raise
        yield from iterator

    def finish(self) -> None:
        """Warn if the only record was an array."""
        if self._sends_text and self._count == 1 and (self._file or self.may_be_array):
            with suppress(ValueError, RecursionError), only_warning():
                if isinstance(load_value(self._first.decode()), list):
                    doubt(f"{self.advice} (it becomes one record, which --input whole does without this warning)")
