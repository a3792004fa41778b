"""Show a stored key, value or header list as text, and turn that text back. What is not edited keeps its bytes."""

import base64
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from ottla.common.inputs.doubts import Doubts, only_warning
from ottla.common.records.record import Headers
from ottla.common.schemas.wire import unframe
from ottla.server.console.formats import content, size
from ottla.server.console.forms import parse_pairs
from ottla.server.console.queries.writing import ChosenSchema
from ottla.toolkit.search.parts import MESSAGE_PACK, Part, as_text
from ottla.toolkit.search.wrappers import json_as_message_pack

ENCODINGS: Final = ("text", "hex", "base64")
MAX_EDITED_BYTES: Final = 64 * 1024
"""For a key, a value and the headers each. Even quoted, they stay below the 1 MiB that nginx accepts in a form."""
MAX_HEADER_BYTES: Final = 1000
_KEPT_HEADER: Final = re.compile(r"<header \d+, [^<>]*, kept as stored>")


@dataclass(frozen=True)
class Editor:
    """A key or value in a form. `encode` is None if it is too large to be shown."""

    stored: bytes | None
    text: str
    hint: str
    encode: Callable[[str], bytes] | None

    def result(self, text: str) -> bytes | None:
        """Return the bytes for what the form sent. Raises `ValueError`."""
        return self.stored if self.encode is None or text == self.text else self.encode(text)


def editor_for(part: Part, schema: ChosenSchema | None, headers: Headers, *, is_key: bool) -> Editor:
    """Choose the most readable form from which the other bytes can be written again."""
    stored = part.stored
    if stored is None:
        return Editor(None, "", "It is null, and stays so if you leave this empty.", str.encode)
    shown = content(part.data, "json")
    decoded = shown.text if shown.view == "json" else ""
    if max(len(stored), len(part.data or b""), len(decoded.encode())) > MAX_EDITED_BYTES:
        return Editor(stored, "", f"It is too large to edit ({size(len(stored))}), and is sent as stored.", None)
    if schema is not None and decoded and (encode := _with_schema(schema, stored, decoded, headers, is_key)):
        return Editor(stored, decoded, f"JSON. If you edit it, it is encoded again with {schema.label}.", encode)
    with suppress(ValueError):
        if part.format == MESSAGE_PACK and json_as_message_pack(decoded) == stored:
            return Editor(stored, decoded, "JSON, which is stored as MessagePack.", json_as_message_pack)
    text = as_text(stored, len(stored))
    if text is not None and "\r" not in text:
        return Editor(stored, text, "Text.", str.encode)
    if text is not None and "\r" not in (lines := text.replace("\r\n", "\n")) and text.count("\r") == text.count("\n"):
        return Editor(stored, lines, "Text with CRLF line ends.", lambda edited: edited.replace("\n", "\r\n").encode())
    return Editor(stored, stored.hex(" "), "Bytes in hex.", partial(parse_bytes, encoding="hex"))


def _with_schema(
    schema: ChosenSchema, stored: bytes, decoded: str, headers: Headers, is_key: bool
) -> Callable[[str], bytes] | None:
    """Keep the schema's name where it was: in front of the payload, or in a header with the payload's first bytes."""
    framed = unframe(stored, headers, is_key=is_key)
    if framed is None or schema.parsed.has_unknown_fields(framed.payload):  # its JSON lacks them
        return None
    in_front = len(stored) - len(framed.payload)

    def encode(text: str) -> bytes:
        about_stored: list[str] = []  # the visitor has not typed what was doubtful before the edit
        with suppress(ValueError), Doubts(about_stored.append).applied():
            schema.payload(decoded)
        with only_warning(about_stored):
            return stored[: max(in_front, 0)] + schema.payload(text)[max(-in_front, 0) :]

    return encode


def parse_bytes(text: str, encoding: str) -> bytes:
    """Convert text in one of `ENCODINGS`. Raises `ValueError`."""
    try:
        if encoding == "base64":
            return base64.b64decode("".join(text.split()), validate=True)
        return bytes.fromhex(text) if encoding == "hex" else text.encode()
    except ValueError:
        raise ValueError(f"This is not valid {encoding}.") from None


class HeaderEditor:
    """Lines of NAME=VALUE. A header that no such line can hold gets one that stands for it."""

    def __init__(self, headers: Headers) -> None:
        self._headers = headers
        self._kept: dict[str, tuple[str, bytes | None]] = {}
        text = "\n".join([self._line(number, *header) for number, header in enumerate(headers, 1)])
        self.is_editable = len(text.encode()) <= MAX_EDITED_BYTES
        self.text = text if self.is_editable else ""

    def _line(self, number: int, name: str, value: bytes | None) -> str:
        text = None if value is None or len(value) > MAX_HEADER_BYTES else as_text(value, len(value))
        is_plain_name = name.isprintable() and "=" not in name and name == name.strip() != ""
        if is_plain_name and text is not None and text.isprintable() and not _KEPT_HEADER.search(text):
            return f"{name}={text}"
        shown = name if is_plain_name else ascii(name)
        line = f"{shown}=<header {number}, {'null' if value is None else size(len(value))}, kept as stored>"
        self._kept[line] = (name, value)
        return line

    def result(self, text: str) -> Headers:
        """Return the headers for what the form sent. Raises `ValueError` or `Rejected`."""
        if not self.is_editable or text == self.text:
            return self._headers
        headers: list[tuple[str, bytes | None]] = []
        for line in text.split("\n"):
            if line in self._kept:
                headers.append(self._kept[line])
            elif _KEPT_HEADER.search(line):
                raise ValueError(f"Keep this line as it was, replace its whole value, or remove it: {line[:200]}")
            else:
                headers += [(name, value.encode()) for name, value in parse_pairs("Headers", line)]
        return tuple(headers)
