"""Escape control characters, so that untrusted text cannot forge a row or a log line, or control the terminal."""

import re
from typing import Final

# DEL, C1, the Unicode line separators, and the bidirectional overrides and isolates.
_ABOVE_C0: Final = (*range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A))
_TEXT: Final = {code: ascii(chr(code))[1:-1] for code in (*range(0x20), *_ABOVE_C0)}
_MULTILINE: Final = {code: escaped for code, escaped in _TEXT.items() if chr(code) not in "\n\t"}
_ANY_ABOVE_C0: Final = f"[{''.join(map(chr, _ABOVE_C0))}]"
_JSON: Final = {code: f"\\u{code:04x}" for code in _ABOVE_C0}


def escape(text: str) -> str:
    """Return `text` as one line, with control characters as backslash escapes."""
    return text if text.isprintable() else text.translate(_TEXT)


def escape_bytes(data: bytes) -> bytes:
    """Make a key or value safe for a terminal. Newlines and tabs are kept, and invalid UTF-8 is escaped."""
    return data.decode("utf-8", "backslashreplace").translate(_MULTILINE).encode()


def escape_json(document: str) -> str:
    """Escape the control characters that JSON allows in strings. The document's value is unchanged."""
    return document.translate(_JSON) if needs_json_escapes(document) else document


def needs_json_escapes(text: str) -> bool:
    """Return whether `escape_json` would change a text."""
    return "\x7f" in text if text.isascii() else re.search(_ANY_ABOVE_C0, text) is not None
