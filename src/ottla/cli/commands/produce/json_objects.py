"""Notice input that starts with an indented JSON object, whose lines would each become a record.

The first line alone proves nothing, because a test may send broken JSON such as `{` on purpose. The input is doubted
only if the second line continues the object.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from itertools import islice
from typing import Final

from ottla.cli.common.output import warn
from ottla.inputs.doubts import doubt, is_strict

NEXT_LINE_SECONDS: Final = 1.0
"""How long an object's first line waits for the second. A writer may keep its pipe open and send no more."""


async def doubting_split_object(chunks: AsyncIterator[list[bytes]], source: str) -> AsyncIterator[list[bytes]]:
    """Pass lines on, and report a doubt if the first two that are not blank belong to one object.

    A terminal delivers pasted text line by line, so a strict command briefly holds back a line that opens an object.
    """
    start: list[bytes] = []
    held: list[bytes] = []
    while len(start) < 2:
        if held:
            reading = asyncio.ensure_future(anext(chunks, None))
            try:
                if not await _brings_lines_soon(reading, source):
                    yield held
                    held = []
                lines = await reading
            finally:
                reading.cancel()
        else:
            lines = await anext(chunks, None)  # without a task, a signal loses no line that was read
        if lines is None:
            return
        held += lines
        start += islice(filter(bytes.strip, lines), 2 - len(start))
        if len(start) == 2 and _is_split_object(*start):
            doubt(
                f"each line would be a record, but {source} starts with a JSON object on several lines; send it as "
                "one record with --input whole, or put each object on one line with `jq -c .`"
            )
        if not (len(start) == 1 and is_strict() and _opens_object(start[0])):
            yield held
            held = []
    async for lines in chunks:
        yield lines


async def _brings_lines_soon(reading: asyncio.Future[list[bytes] | None], source: str) -> bool:
    """Return False if the input pauses, fails or ends."""
    try:
        await asyncio.wait([reading], timeout=NEXT_LINE_SECONDS)
    except asyncio.CancelledError:
        warn(f"the first line of {source} was not sent, because it is an unfinished JSON object")
        raise
    return reading.done() and reading.exception() is None and reading.result() is not None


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
