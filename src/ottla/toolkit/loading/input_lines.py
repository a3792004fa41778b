"""Read lines or delimited records from a file, pipe or terminal, in linear time and bounded memory."""

import asyncio
import codecs
import json
import operator
import re
from collections.abc import AsyncIterator, Callable
from itertools import repeat, takewhile
from typing import BinaryIO, Final

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.system.pipes import blocking_descriptor, call_on_thread, wait_ready
from ottla.common.system.system import IS_WINDOWS
from ottla.errors import MessageTooLarge
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.options import BINARY

CHUNK_BYTES: Final = 256 * 1024
START_SECONDS: Final = 1.0
"""How long the first lines wait for further ones. A writer may keep its pipe open and send no more."""

_MAX_START_BYTES: Final = 4 * 1024 * 1024
_MARKED_UTF16: Final = re.compile(rb"(?:\xff\xfe|\xfe\xff|\0\0\xfe\xff)..", re.DOTALL)
_UNMARKED_UTF16: Final = re.compile(rb"\0?(?:[ -~]\0){3}|\0?(?:[\r -~]\0)+\Z|(?:\0[ -~]){2}\Z")
_BY_MARK: Final = "by byte order mark"
_END_OF_FILE: Final = b"\x1a"  # written by `copy` on Windows
_COMPRESSED: Final = (b"\x1f\x8b\x08", b"PK\x03\x04")


async def read_whole(stream: BinaryIO, source: str, max_bytes: int, encoding: str | None = None) -> bytes:
    """Read the entire stream. Raises `MessageTooLarge` as soon as it exceeds `max_bytes`, or `Refused`."""
    data = bytearray()
    try:
        async for chunk in _decoded_chunks(stream, source, encoding):
            data += chunk
            if len(data) > max_bytes:
                raise too_large(source, max_bytes)
    except UnicodeError:
        raise Refused(f"{source}: not valid {encoding}; check --encoding") from None
    return bytes(data)


async def read_lines(
    stream: BinaryIO,
    source: str,
    max_bytes: int,
    *,
    delimiter: bytes = b"\n",
    encoding: str | None = None,
    expects_nul: bool = False,
    on_first_line: Callable[[bytes], None] | None = None,
) -> AsyncIterator[list[bytes]]:
    """Yield lists of lines, without delimiters, as soon as they are complete. The last line needs no delimiter.

    Args:
        stream: The input.
        source: Its name in messages.
        max_bytes: The maximum length of a line.
        delimiter: What ends a line. For a newline, a preceding CR is removed too.
        encoding: An encoding to convert to UTF-8, or `BINARY` to neither check nor clean up the input.
        expects_nul: NUL bytes separate fields, so they are no sign of UTF-16.
        on_first_line: Is called with that line, or with its start if it is too long.

    Raises:
        MessageTooLarge: A line is too long. All earlier lines have been yielded.
        Refused: The input has another encoding or is compressed.
    """
    count = 0
    chunks = _decoded_chunks(stream, source, encoding)
    try:
        async for found, block in _split(chunks, delimiter, max_bytes + len(codecs.BOM_UTF8) + 1):
            if count == 0 and encoding != BINARY:
                _check_first_line(found[0], source, delimiter, expects_nul=expects_nul)
                if on_first_line is not None:
                    on_first_line(found[0].removeprefix(codecs.BOM_UTF8))
            lines = found
            # Concatenated files have byte order marks after the first line too. One byte is found much faster.
            if encoding != BINARY and codecs.BOM_UTF8[:1] in block:
                lines = [line.removeprefix(codecs.BOM_UTF8) for line in lines]
            if encoding != BINARY and delimiter == b"\n" and b"\r" in block:
                lines = [line.removesuffix(b"\r") for line in lines]
            if len(block) > max_bytes and max(map(len, lines)) > max_bytes:
                index = next(index for index, line in enumerate(lines) if len(line) > max_bytes)
                yield lines[:index]
                raise too_large(f"{source}, line {count + index + 1}", max_bytes)
            yield lines
            count += len(lines)
    except UnicodeError:
        raise Refused(f"{source}, line {count + 1}: not valid {encoding}; check --encoding") from None


async def read_text_lines(
    stream: BinaryIO, source: str, max_bytes: int, encoding: str | None = None
) -> AsyncIterator[list[str]]:
    """Like `read_lines`, for input that must be text. UTF-16 is known by its mark.

    LF, CRLF and CR end lines, and each line is yielded with LF.
    """
    count = 0
    chunks = _with_newlines(_decoded_chunks(stream, source, encoding or _BY_MARK))
    try:
        async for found, block in _split(chunks, b"\n", max_bytes + 1):
            if count == 0:
                _check_first_line(found[0], source, b"\n", expects_nul=False)
            if codecs.BOM_UTF8[:1] in block or _END_OF_FILE in block:
                found[:] = [line.removeprefix(codecs.BOM_UTF8).removesuffix(_END_OF_FILE) for line in found]
            lines: list[str] = []
            try:
                # If a line cannot be decoded, `extend` keeps the lines before it.
                fitting = takewhile(lambda line: len(line) <= max_bytes, found) if len(block) > max_bytes else found
                lines.extend(map(bytes.decode, map(operator.add, fitting, repeat(b"\n"))))
            except UnicodeError:
                count += len(lines)
                yield lines
                raise
            count += len(lines)
            yield lines
            if len(lines) < len(found):
                raise too_large(f"{source}, line {count + 1}", max_bytes)
    except UnicodeError:
        hint = "check --encoding" if encoding else "save it as UTF-8, or set --encoding (cp1252 on Western Windows)"
        raise Refused(f"{source}, line {count + 1}: not valid {encoding or 'Unicode text'}; {hint}") from None


async def with_start[Line: (str, bytes)](
    chunks: AsyncIterator[list[Line]],
    source: str,
    needs_more: Callable[[list[Line]], bool],
    warn: Callable[[str], None],
) -> AsyncIterator[tuple[list[Line], bool]]:
    """Pass lines on, but join the first ones for as long as `needs_more` holds, so that they can be judged together.

    A terminal or a slow pipe delivers its lines one by one. Each list comes with whether it is known to be the last.
    """
    held = await anext(chunks, None)  # without a task, a signal loses no line that was read
    if held is None:
        return
    loop = asyncio.get_running_loop()
    deadline = loop.time() + START_SECONDS
    while needs_more(held) and sum(map(len, held)) < _MAX_START_BYTES:
        reading = asyncio.ensure_future(anext(chunks, None))
        try:
            try:
                await asyncio.wait([reading], timeout=max(0.0, deadline - loop.time()))
            except asyncio.CancelledError:
                warn(f"the first lines of {source} were not sent, because their check had not finished")
                raise
            if not reading.done() or reading.exception() is not None:
                yield held, False
                held = await reading or []
                break
        finally:
            reading.cancel()
        if (more := reading.result()) is None:
            yield held, True
            return
        held = held + more
    yield held, False
    async for lines in chunks:
        yield lines, False


async def _with_newlines(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    follows_return = False
    async for chunk in chunks:
        if chunk:
            rest = chunk.removeprefix(b"\n") if follows_return else chunk
            yield rest.replace(b"\r\n", b"\n").replace(b"\r", b"\n") if b"\r" in rest else rest
            follows_return = chunk.endswith(b"\r")


def too_large(where: str, max_bytes: int) -> MessageTooLarge:
    """Return the error for input that exceeds the size of a record."""
    return MessageTooLarge(f"{where}: the input exceeds the limit of {max_bytes:,} bytes per record")


def _check_first_line(line: bytes, source: str, delimiter: bytes, *, expects_nul: bool) -> None:
    if _MARKED_UTF16.match(line) or (not expects_nul and _UNMARKED_UTF16.match(line[:64])):
        raise Refused(
            f"{source} looks like UTF-16 or UTF-32; save it as UTF-8, or set --encoding (utf-16, utf-16-le, binary)"
        )
    if line.startswith(_COMPRESSED):
        raise Refused(
            f"{source} is a gzip or zip file; decompress it first, or save a spreadsheet as CSV "
            "(if its lines are binary records, use --encoding binary)"
        )
    if line.startswith(b"PAR1\x15"):
        doubt(
            f"{source} is a Parquet file, but is read as lines; `ottla produce` reads its rows with --input parquet",
            name=Mistake.WRONG_FORMAT,
        )
    if delimiter == b"\n" and b"\r" in line.rstrip(b"\r"):
        doubt(
            f"{source}, line 1 contains carriage returns; if they end its lines, use --delimiter '\\r'",
            name=Mistake.WRONG_FORMAT,
        )


async def _split(
    chunks: AsyncIterator[bytes], delimiter: bytes, max_bytes: int
) -> AsyncIterator[tuple[list[bytes], bytes]]:
    """Yield non-empty lists of lines, each with a block of the input that contains them, for quick searches.

    An unfinished line over `max_bytes` is yielded as the last one.
    """
    pending = bytearray()
    async for chunk in chunks:
        searched = max(0, len(pending) - len(delimiter) + 1)
        pending += chunk
        if pending.find(delimiter, searched) >= 0:
            block = bytes(pending)
            lines = block.split(delimiter)
            pending = bytearray(lines.pop())
            yield lines, block
        if len(pending) >= max_bytes + len(delimiter):
            break
    if pending and pending != codecs.BOM_UTF8:
        block = bytes(pending)
        yield [block], block


async def _decoded_chunks(stream: BinaryIO, source: str, encoding: str | None) -> AsyncIterator[bytes]:
    """Yield the input, converted to UTF-8 if it has an encoding. Raises `UnicodeError` after the valid prefix."""
    chunk = await _read_chunk(stream)
    if encoding == _BY_MARK:
        while 0 < len(chunk) < len(codecs.BOM_UTF32) and (more := await _read_chunk(stream)):
            chunk += more
        encoding = json.detect_encoding(chunk)  # it knows the marks of UTF-8, UTF-16 and UTF-32
        encoding = None if encoding.startswith("utf-8") else encoding
    if encoding is None or encoding == BINARY:
        while chunk:
            yield chunk
            chunk = await _read_chunk(stream)
        return
    if chunk.startswith(codecs.BOM_UTF8) and not codecs.lookup(encoding).name.startswith("utf-8"):
        raise Refused(f"{source} starts with the byte order mark of UTF-8, so it is not {encoding}; omit --encoding")
    decoder = codecs.getincrementaldecoder(encoding)()
    while chunk:
        state = decoder.getstate()
        try:
            yield decoder.decode(chunk).encode()
        except UnicodeDecodeError as error:
            decoder.setstate(state)
            yield decoder.decode(chunk[: error.start - len(error.object)]).encode()
            raise
        chunk = await _read_chunk(stream)
    yield decoder.decode(b"", final=True).encode()


async def _read_chunk(stream: BinaryIO) -> bytes:
    """Return the available bytes, or none at the end. Nothing is read ahead, so cancellation loses no input."""
    read = getattr(stream, "raw", stream).read
    descriptor = blocking_descriptor(stream)
    if IS_WINDOWS and descriptor is not None:
        chunks: list[bytes] = []
        await call_on_thread(descriptor, lambda: read(CHUNK_BYTES), chunks.append)
        return chunks[0]
    while True:
        await asyncio.sleep(0)
        if descriptor is None or await wait_ready(descriptor, for_writing=False):
            chunk: bytes | None = read(CHUNK_BYTES)
            if chunk is not None:  # None: a non-blocking descriptor has no data yet
                return chunk
