"""Notice input that would be sent line by line, although it starts with JSON that is meant in another way.

The first line alone proves little: a test may send broken JSON such as `{` on purpose, and each line of a stream may be
an array. So an object is doubted only if the second line continues it, and an array only if it is cut or alone.
"""

import json
import re
import shlex
from contextlib import suppress
from itertools import islice
from typing import Final

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake

_ARRAY_OF_OBJECTS: Final = re.compile(rb'\s*\[\s*(\{\s*("|$)|$)')
"""A line of a log, such as `[main] started`, does not match."""
_CONSUMED_RECORD: Final = re.compile(rb'\{"topic":"[^"]+","partition":\d+,"offset":\d+,"timestamp_ms":')


class JsonStart:
    """Judges the first lines of one input. `file` is None for standard input."""

    def __init__(self, file: str | None) -> None:
        self._file = file
        self._source = file or "standard input"
        self.may_be_array = False

    @property
    def array_advice(self) -> str:
        """How to send the elements of an array."""
        argument = f" {shlex.quote(self._file)}" if self._file else ""
        return (
            f"{self._source} looks like one JSON array; to send its elements, pipe them in with: jq -c '.[]'{argument}"
        )

    def see_first(self, line: bytes) -> None:
        """Take the first line, or the start of one that is too long."""
        self.may_be_array = _ARRAY_OF_OBJECTS.match(line) is not None

    def needs_more(self, lines: list[bytes]) -> bool:
        """Return whether the verdict on these first lines depends on the next one."""
        start = _first_two(lines)
        return len(start) == 1 and (self.may_be_array or _opens_object(start[0]))

    def check(self, lines: list[bytes], is_whole: bool) -> None:
        """Report a doubt about the first lines. `is_whole` says that the input has no others."""
        start = _first_two(lines)
        if not start:
            return
        if self.may_be_array and not start[0].rstrip().endswith(b"]"):
            doubt(f"each line would be a record, but {self.array_advice}", name=Mistake.WRONG_FORMAT)
        elif self.may_be_array and is_whole and len(start) == 1 and _has_several_elements(start[0]):
            doubt(f"{self.array_advice}; to send it as one record, use --input whole", name=Mistake.WRONG_FORMAT)
        elif len(start) == 2 and _is_split_object(*start):
            doubt(
                f"each line would be a record, but {self._source} starts with a JSON object on several lines; send it "
                "as one record with --input whole, or put each object on one line with `jq -c .`",
                name=Mistake.WRONG_FORMAT,
            )
        elif _CONSUMED_RECORD.match(start[0]):
            doubt(
                f"{self._source}: whole lines of `consume --json` would be the values; see --input json",
                name=Mistake.WRONG_FORMAT,
            )


def _first_two(lines: list[bytes]) -> list[bytes]:
    return list(islice(filter(bytes.strip, lines), 2))


def _has_several_elements(array: bytes) -> bool:
    with suppress(ValueError, RecursionError):
        return len(json.loads(array)) > 1
    return False


def _opens_object(line: bytes) -> bool:
    return line.lstrip().startswith(b"{") and _error_position(line) == len(line)


def _is_split_object(first: bytes, second: bytes) -> bool:
    if not _opens_object(first):
        return False
    if second.startswith(b"{") and _error_position(second) is None:
        return False  # JSON lines, of which the first was cut off where a value begins
    both = first + b"\n" + second
    return _error_position(both) in (None, len(both))


def _error_position(text: bytes) -> int | None:
    """Return where the text stops being JSON, which is its length if it is only unfinished. None means valid."""
    try:
        json.loads(text.decode("latin-1"), parse_int=str)  # Latin-1 has one character for each byte
    except json.JSONDecodeError as error:
        return error.pos
    except RecursionError:
        return 0
    return None
