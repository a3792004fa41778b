"""Format numbers and record contents as text. Unknown values are a dash, never zero."""

import json
import re
from typing import Final, NamedTuple

from ottla.common.inputs.times import format_time
from ottla.toolkit.search.parts import CONTROL_CHARACTER, ENVELOPE, MESSAGE_PACK, Part, as_integer, as_text

UNKNOWN: Final = "–"
PREVIEW_BYTES: Final = 240
TEXT_BYTES: Final = 256 * 1024
HEX_BYTES: Final = 16 * 1024
MAX_INDENT: Final = 20
VIEWS: Final = ("auto", "json", "text", "hex")

_JSON_ESCAPE: Final = re.compile(r"\\\\|\\u(?i:d[89ab][0-9a-f]{2}(?-i:\\u)d[c-f][0-9a-f]{2}|[0-9a-f]{4})")
_JSON_TOKEN: Final = re.compile(r'"(?>[^"\\]|\\.)*+"|\{\s*\}|\[\s*\]|[][{},:]|[^][{},:"\s]+')


def number(value: float | None) -> str:
    if value is None:
        return UNKNOWN
    return f"{value:.2g}" if 0 < value < 10 else f"{round(value):,}"


def up_to(count: int | None) -> str:
    """Format a count of offsets as one of records. An offset may also hold a transaction marker, or nothing."""
    return f"up to {count:,}" if count else number(count)


def size(value: float | None) -> str:
    return _scaled(value, 1024, (" B", " KiB", " MiB", " GiB", " TiB", " PiB"))


def short_number(value: float) -> str:
    return _scaled(value, 1000, ("", "k", "M", "G", "T"))


def _scaled(value: float | None, base: int, units: tuple[str, ...]) -> str:
    if value is None:
        return UNKNOWN
    power = sum(value >= base**exponent for exponent in range(1, len(units)))
    return f"{round(value / base**power, 1):g}{units[power]}"


def duration(milliseconds: int | None) -> str:
    if milliseconds is None:
        return UNKNOWN
    for unit, length in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000)):
        if milliseconds >= length:
            return f"{round(milliseconds / length, 1):g} {unit}"
    return f"{max(milliseconds, 0) // 1000} s"


def moment(timestamp_ms: int | None) -> str:
    if timestamp_ms is None or timestamp_ms < 0:
        return UNKNOWN
    return format_time(timestamp_ms).replace("T", " ").removesuffix("Z")


def iso_moment(timestamp_ms: int) -> str | None:
    """Return a timestamp in ISO 8601, or None if it is missing or beyond the calendar."""
    text = format_time(timestamp_ms)
    return text if timestamp_ms >= 0 and text.endswith("Z") else None


class ClipboardText(NamedTuple):
    text: str
    is_hex: bool


def clipboard_text(data: bytes | None) -> ClipboardText | None:
    """Return exactly these bytes as text, or in hex if they are binary. Return None if there are none, or too many.

    What the page displays would not do: a key with other spaces or escapes is another key, in another partition.

    A clipboard may change line endings. A download, or a record that is copied as JSON, keeps them.
    """
    if not data or len(data) > TEXT_BYTES:
        return None
    if (text := as_text(data, TEXT_BYTES)) is not None:
        return ClipboardText(text, is_hex=False)
    return ClipboardText(data.hex(), is_hex=True) if len(data) <= HEX_BYTES else None


class ShownContent(NamedTuple):
    """The first `shown` of `size` bytes as text. `view` is "null", "json", "text" or "hex".

    `integer` is the number that a binary header may stand for.
    """

    view: str
    text: str = ""
    size: int = 0
    shown: int = 0
    problem: str = ""
    format: str = ""
    integer: int | None = None


def preview_part(part: Part) -> ShownContent:
    """Return the `preview` of what is displayed, with any reason why it is raw."""
    wrapper = part.format if part.format in (ENVELOPE, MESSAGE_PACK) else ""
    return preview(part.data)._replace(problem=part.problem[:PREVIEW_BYTES], format=wrapper)


def preview_cell(cell: str | bytes | None) -> ShownContent:
    """Return the `preview` of a field in a column."""
    if isinstance(cell, bytes):
        return preview(cell)._replace(integer=as_integer(cell))
    return preview(None if cell is None else cell.encode(errors="backslashreplace"))


def preview(data: bytes | None) -> ShownContent:
    """Return the start of a key or value for a table row."""
    if data is None:
        return ShownContent("null")
    text = as_text(data, PREVIEW_BYTES)
    head = data[:PREVIEW_BYTES]
    if text is None:
        return ShownContent("hex", head.hex(" "), len(data), len(head))
    return ShownContent("text", _unescaped(text) if text.startswith(("{", "[", '"')) else text, len(data), len(head))


def content(data: bytes | None, view: str) -> ShownContent:
    """Return a key or value in one of `VIEWS`. What is not JSON falls back to text, or to hex if it is binary."""
    if data is None:
        return ShownContent("null")
    head = data[:TEXT_BYTES]
    text = (
        CONTROL_CHARACTER.sub("\ufffd", head.decode(errors="replace")) if view == "text" else as_text(data, TEXT_BYTES)
    )
    if view == "hex" or text is None:
        return ShownContent("hex", _hex_dump(data[:HEX_BYTES]), len(data), min(len(data), HEX_BYTES))
    if view != "text" and _is_json(text):
        return ShownContent("json", _unescaped(_indent_json(text)), len(data), len(head))
    return ShownContent("text", text, len(data), len(head))


def _unescaped(text: str) -> str:
    """Replace JSON's escapes of visible characters beyond ASCII, which many serializers write."""

    def replace(found: re.Match[str]) -> str:
        character: str = json.loads(f'"{found[0]}"')
        return character if character.isprintable() and not character.isascii() else found[0]

    return _JSON_ESCAPE.sub(replace, text)


def _is_json(text: str) -> bool:
    try:
        json.loads(text, parse_int=str)
    except ValueError, RecursionError:
        return False
    return True


def _indent_json(text: str) -> str:
    """Change only whitespace: parsing and printing would round numbers and drop duplicate keys."""
    parts: list[str] = []
    depth = 0
    for token in _JSON_TOKEN.findall(text):
        if token in ("{", "["):
            depth += 1
            parts += [token, _new_line(depth)]
        elif token in ("}", "]"):
            depth -= 1
            parts += [_new_line(depth), token]
        elif token == ",":
            parts += [token, _new_line(depth)]
        elif token == ":":
            parts.append(": ")
        else:
            parts.append(token)
    return "".join(parts)


def _new_line(depth: int) -> str:
    return "\n" + "  " * min(depth, MAX_INDENT)


def _hex_dump(data: bytes) -> str:
    lines = []
    for start in range(0, len(data), 16):
        row = data[start : start + 16]
        lines.append(f"{start:08x}  {row.hex(' '):47}  {re.sub(rb'[^ -~]', b'.', row).decode()}")
    return "\n".join(lines)


def sentence(clause: str) -> str:
    """Make a sentence of a clause that was worded for the command line."""
    return f"{clause[:1].upper()}{clause[1:]}."
