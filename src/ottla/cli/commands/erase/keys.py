"""The keys to erase, and the signs that a topic stores them in another form.

Compaction compares keys byte by byte, and so does an erasure. But a key with a schema id has other bytes than the text
that its user knows. Such a stored key is reported and never erased on a guess, because it may be another person's.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from ottla.schemas.wire import unframe

MAX_SIMILAR: Final = 5


class Keys:
    """The wanted keys, and what the scans have seen of them."""

    def __init__(self, wanted: Iterable[bytes]) -> None:
        self.wanted = dict.fromkeys(wanted)
        self.found: set[bytes] = set()
        """The wanted keys that have had a record, if only a tombstone."""
        self.similar: dict[bytes, set[bytes]] = {}
        """For a wanted key, some other keys that have a value, and that contain it after a schema id."""
        self._by_content = {_after_schema_id(key) or key: key for key in self.wanted if key}
        self._contents = re.compile(b"|".join(map(re.escape, sorted(self._by_content, key=len, reverse=True))))
        self._has_plain_keys = False
        self._has_schema_ids = False

    def note_other(self, stored: bytes) -> None:
        """Examine the key of a value that is not to be erased."""
        content = _after_schema_id(stored)
        if content is None:
            self._has_plain_keys = True
            return
        self._has_schema_ids = True
        if self._by_content and (match := self._contents.search(content)):
            similar = self.similar.setdefault(self._by_content[match[0]], set())
            if len(similar) < MAX_SIMILAR:
                similar.add(stored)

    def may_have_another_form(self, key: bytes) -> bool:
        """Whether a key without records was probably given in another form than the topic stores."""
        lacks_schema_id = self._has_schema_ids and not self._has_plain_keys and _after_schema_id(key) is None
        return key not in self.found and (key in self.similar or lacks_schema_id)


def _after_schema_id(key: bytes) -> bytes | None:
    framed = unframe(key)
    return None if framed is None else framed.payload


def key_text(key: bytes) -> str | None:
    """Return the key as text, or None if it is binary."""
    text = key.decode("utf-8", "surrogateescape")
    return text if text.isprintable() else None


def key_name(key: bytes) -> str:
    """Name a key in a message."""
    text = key_text(key)
    return f"key {key.hex()} (hex)" if text is None else f"key {text!r}"
