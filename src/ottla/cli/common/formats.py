"""Output formats of `ottla consume`: a format string, JSON lines, or plain values.

Format strings use kcat's placeholders:

    %t topic    %p partition   %o offset    %T timestamp (ms)   %D timestamp (ISO 8601)
    %k key      %K its size    %s value     %S its size         %h headers (name=value,...)
    %% percent  \\n newline     \\t tab       \\0 zero byte        \\xHH any byte        \\\\ backslash

Sizes are bytes, -1 for null. `ottla produce --input json` reads the JSON format.
"""

from collections.abc import Callable, Sequence
from string import hexdigits
from typing import Final

from ottla.cli.common.escaping import escape, escape_bytes, escape_json, needs_json_escapes
from ottla.cli.common.options import format_time
from ottla.common.inputs.json_lines import Explained, json_lines
from ottla.common.records.record import Headers, Record
from ottla.model import TopicPartition

type Writer = Callable[[TopicPartition, Sequence[Record]], list[bytes]]
"""Formats records of one partition, returning the output of each record."""

_ESCAPES: Final = {"n": b"\n", "t": b"\t", "r": b"\r", "0": b"\0", "\\": b"\\"}
type _Part = Callable[[TopicPartition, Record], bytes]


def value_writer(
    *,
    null: bytes,
    is_hex: bool,
    with_key: bool,
    with_headers: bool,
    delimiter: bytes = b"\n",
    is_terminal: bool = False,
) -> Writer:
    """Return a writer of values, optionally preceded by tab-separated headers and key."""
    show = _renderer(is_hex=is_hex, is_terminal=is_terminal)

    def line(record: Record) -> bytes:
        fields = []
        if with_headers:
            fields.append(format_headers(record.headers, is_terminal=is_terminal))
        if with_key:
            fields.append(null if record.key is None else show(record.key))
        fields.append(null if record.value is None else show(record.value))
        return b"\t".join(fields)

    def write(partition: TopicPartition, records: Sequence[Record]) -> list[bytes]:
        if not (with_key or with_headers or is_hex or is_terminal):
            return [(null if record.value is None else record.value) + delimiter for record in records]
        return [line(record) + delimiter for record in records]

    return write


def format_writer(template: str, *, null: bytes, is_hex: bool, is_terminal: bool = False) -> Writer:
    """Return a writer for a format string. Raises `ValueError` if it is invalid."""
    parts = _parse(template, _fields(null, is_hex=is_hex, is_terminal=is_terminal))

    def write(partition: TopicPartition, records: Sequence[Record]) -> list[bytes]:
        return [b"".join([part(partition, record) for part in parts]) for record in records]

    return write


def write_json(partition: TopicPartition, records: Sequence[Record], delimiter: bytes = b"\n") -> list[bytes]:
    """Format records as JSON objects that are safe for a terminal."""
    lines = json_lines(partition, records)
    if needs_json_escapes("".join(lines)):
        lines = list(map(escape_json, lines))
    return [line.encode("utf-8", "backslashreplace") + delimiter for line in lines]


def format_headers(headers: Headers, *, is_terminal: bool) -> bytes:
    """Format headers as comma-separated NAME=VALUE pairs."""
    joined = b",".join([escape(name).encode() + (b"" if value is None else b"=" + value) for name, value in headers])
    return escape(joined.decode("utf-8", "backslashreplace")).encode() if is_terminal else joined


def _parse(template: str, fields: dict[str, _Part]) -> list[_Part]:
    parts: list[_Part] = []
    literal = bytearray()
    position = 0
    while position < len(template):
        character = template[position]
        position += 1
        if character == "\\":
            data, position = _parse_escape(template, position)
            literal += data
        elif character != "%":
            literal += character.encode("utf-8", "surrogateescape")
        else:
            letter = template[position : position + 1]
            position += 1
            if letter == "%":
                literal += b"%"
                continue
            if not letter:
                raise ValueError("incomplete placeholder at the end; use %% for a percent sign")
            if letter not in fields:
                raise ValueError(
                    f"unknown placeholder %{letter}; expected {' '.join('%' + name for name in fields)} %%"
                )
            parts += [_literal(bytes(literal)), fields[letter]]
            literal.clear()
    return [*parts, _literal(bytes(literal))]


def _parse_escape(template: str, position: int) -> tuple[bytes, int]:
    letter = template[position : position + 1]
    if letter == "x":
        digits = template[position + 1 : position + 3]
        if len(digits) != 2 or not set(digits) <= set(hexdigits):
            raise ValueError(f"expected two hexadecimal digits after \\x, got {digits!r}")
        return bytes.fromhex(digits), position + 3
    if letter not in _ESCAPES:
        raise ValueError(f"unknown escape \\{letter}; expected \\n \\t \\r \\0 \\xHH \\\\")
    return _ESCAPES[letter], position + 1


def _fields(null: bytes, *, is_hex: bool, is_terminal: bool) -> dict[str, _Part]:
    show = _renderer(is_hex=is_hex, is_terminal=is_terminal)
    return {
        "t": lambda partition, record: partition.topic.encode(),
        "p": lambda partition, record: str(partition.partition).encode(),
        "o": lambda partition, record: str(record.offset).encode(),
        "T": lambda partition, record: str(record.timestamp).encode(),
        "D": lambda partition, record: format_time(record.timestamp).encode(),
        "k": lambda partition, record: null if record.key is None else show(record.key),
        "K": lambda partition, record: _size(record.key),
        "s": lambda partition, record: null if record.value is None else show(record.value),
        "S": lambda partition, record: _size(record.value),
        "h": lambda partition, record: format_headers(record.headers, is_terminal=is_terminal),
    }


def _size(data: bytes | None) -> bytes:
    return b"%d" % (-1 if data is None else data.size if isinstance(data, Explained) else len(data))


def _literal(data: bytes) -> _Part:
    return lambda partition, record: data


def _renderer(*, is_hex: bool, is_terminal: bool) -> Callable[[bytes], bytes]:
    return _hex if is_hex else escape_bytes if is_terminal else _same


def _same(data: bytes) -> bytes:
    return data


def _hex(data: bytes) -> bytes:
    return data.hex().encode()
