"""Find text in a key, value or header, in any of the forms in which a person may know or see it."""

import json
import re
from typing import Final
from unicodedata import normalize

_JSON_ESCAPES: Final = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
_JSON_MARKS: Final = "{}[],:"


class TextFilter:
    """Ignores case, JSON's escapes and the spaces around its punctuation. Text such as `ff 00` also matches as hex."""

    def __init__(self, text: str) -> None:
        self._text = _folded(text)
        self._marks = [mark for mark in _JSON_MARKS if mark in text]
        self._compact = self._without_layout(self._text)
        self._bytes = bytes.fromhex(text) if re.fullmatch(r"[0-9a-fA-F]{2}( [0-9a-fA-F]{2})+", text) else None

    def matches(self, data: bytes) -> bool:
        text = data.decode(errors="replace")
        if self._is_in(text) or (self._bytes is not None and self._bytes in data and not _is_plain(text)):
            return True
        return "\\" in text and self._is_in(_JSON_ESCAPES.sub(lambda found: json.loads(f'"{found[0]}"'), text))

    def _is_in(self, text: str) -> bool:
        text = _folded(text)
        if self._text in text:
            return True
        return bool(self._marks) and text.rstrip().endswith(("}", "]")) and self._compact in self._without_layout(text)

    def _without_layout(self, text: str) -> str:
        text = " ".join(text.split())
        for mark in self._marks:
            text = text.replace(f" {mark}", mark).replace(f"{mark} ", mark)
        return text


def _folded(text: str) -> str:
    return text.lower() if text.isascii() else normalize("NFC", text.casefold())


def _is_plain(text: str) -> bool:
    return text.isprintable() and "\ufffd" not in text
