"""The keys to erase, and the signs that a topic stores them in another form.

Compaction compares keys byte by byte, and so does an erasure. But a key with a schema id has other bytes than the text
that its user knows. Such a stored key is reported and never erased on a guess, because it may be another person's.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ottla.schemas.wire import Framed, unframe

MAX_SIMILAR: Final = 5


class Keys:
    """The wanted keys, and what the scans have seen of them."""

    def __init__(self, wanted: Iterable[bytes]) -> None:
        self.wanted = {key: _split_schema_id(key) for key in wanted}
        self.found: set[bytes] = set()
        """The wanted keys that have had a record, if only a tombstone."""
        self.similar: dict[bytes, set[bytes]] = {}
        """For a wanted key, some other keys that have a value, and may be the same key under a schema id."""
        self._has_plain_keys = False
        self._has_schema_ids = False

    def note_other(self, stored: bytes) -> None:
        """Examine the key of a value that is not to be erased."""
        other = _split_schema_id(stored)
        if other is None:
            self._has_plain_keys = True
            return
        self._has_schema_ids = True
        for key, framed in self.wanted.items():
            if key and (key in other.payload if framed is None else _may_be_same(framed, other)):
                similar = self.similar.setdefault(key, set())
                if len(similar) < MAX_SIMILAR:
                    similar.add(stored)

    def lacks_schema_id(self, key: bytes) -> bool:
        """Whether a key has neither a record nor a schema id, although all of the topic's keys have an id."""
        return key not in self.found and self.wanted[key] is None and self._has_schema_ids and not self._has_plain_keys


def _split_schema_id(key: bytes) -> Framed | None:
    framed = unframe(key)
    # Schema ids start at 1. A key that begins with five zero bytes is rather a binary number.
    return None if framed is None or framed.id == 0 else framed


def _may_be_same(one: Framed, other: Framed) -> bool:
    """Whether two keys differ only in their schemas, and in fields that one of those adds at the end."""
    if (one.id, one.guid) == (other.id, other.guid) or not (one.payload and other.payload):
        return False
    return one.payload.startswith(other.payload) or other.payload.startswith(one.payload)


def key_text(key: bytes) -> str | None:
    """Return the key as text, or None if it is binary."""
    text = key.decode("utf-8", "surrogateescape")
    return text if text.isprintable() else None


def key_name(key: bytes) -> str:
    """Name a key in a message."""
    text = key_text(key)
    return f"key {key.hex()} (hex)" if text is None else f"key {text!r}"
