"""The keys to erase, and the signs that a topic stores them in another form.

Compaction compares keys byte by byte, and so does an erasure. But a schema id or the spacing of JSON gives a key other
bytes than its user knows. Such a key is reported and never erased on a guess, because it may be another person's.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from ottla.toolkit.erasure.likeness import KeyContent, Likeness, is_under_another_schema, key_text, likeness

MAX_SIMILAR: Final = 5
_LIKENESS_TEXTS: Final = {
    Likeness.SAME_CONTENT: "the same content",
    Likeness.SHARED_FIELDS: "more or fewer fields",
    Likeness.SHARED_BYTES: "only a partial match",
}


class SimilarKey(NamedTuple):
    """A stored key that resembles a wanted one. The closest sorts first."""

    likeness: Likeness
    size_difference: int
    key: bytes

    def describe(self) -> str:
        """Return one line with the key's text, how it resembles the wanted key, and the option that names it."""
        content = KeyContent(self.key)
        text = repr(content.payload.decode(errors="replace"))
        schema = "" if content.schema is None else f" with schema {content.schema}"
        return f"{text}{schema} ({_LIKENESS_TEXTS[self.likeness]}): --key-hex {self.key.hex()}"


class _ValueIndex:
    """Narrows the wanted keys to those worth comparing with a stored one.

    All of a topic's keys may share some values, such as a tenant or an embedded schema. So only rare values select.
    """

    def __init__(self, wanted: Mapping[bytes, KeyContent]) -> None:
        self._by_value: dict[bytes, set[bytes]] = {}
        self._by_rarest_value: dict[bytes, set[bytes]] = {}
        for key, content in wanted.items():
            for value in content.fields.values():
                self._by_value.setdefault(value, set()).add(key)
        for key, content in wanted.items():
            if content.fields:
                self._by_rarest_value.setdefault(self._rarest_value(content), set()).add(key)

    def candidates(self, stored: KeyContent) -> set[bytes]:
        """Return at least the wanted keys whose values are all in the stored key, or which have all of its values."""
        found = {key for value in stored.values for key in self._by_rarest_value.get(value, ())}
        if stored.fields:
            found.update(self._by_value.get(self._rarest_value(stored), ()))
        return found

    def _rarest_value(self, content: KeyContent) -> bytes:
        return min(content.fields.values(), key=lambda value: len(self._by_value.get(value, ())))


class Keys:
    """The wanted keys, and what the scans have seen of them."""

    def __init__(self, wanted: Iterable[bytes]) -> None:
        self.wanted = {key: KeyContent(key) for key in wanted}
        self.found: set[bytes] = set()
        """The wanted keys that have had a record, if only a tombstone."""
        self.similar: dict[bytes, list[SimilarKey]] = {}
        """For a wanted key, the closest others that have a value. One beyond `MAX_SIMILAR` shows that more exist."""
        self.has_match_under_another_schema = False
        self._has_plain_keys = False
        self._has_schema_ids = False
        self._index = _ValueIndex(self.wanted)

    def note_other(self, stored: bytes) -> None:
        """Examine the key of a value that is not to be erased."""
        other = KeyContent(stored)
        candidates = self._index.candidates(other)
        if other.schema is None:
            self._has_plain_keys = True
        else:
            self._has_schema_ids = True
            if matches := {key for key, wanted in self.wanted.items() if is_under_another_schema(wanted, other)}:
                self.has_match_under_another_schema = True
                candidates |= matches
        for key in candidates:
            wanted = self.wanted[key]
            if (found := likeness(wanted, other)) is not None:
                similar = SimilarKey(found, abs(len(other.payload) - len(wanted.payload)), stored)
                self.similar[key] = sorted({similar, *self.similar.get(key, ())})[: MAX_SIMILAR + 1]

    def has_same_content_elsewhere(self) -> bool:
        """Whether a wanted key is also stored in another spelling. Merely sharing a field is common among keys."""
        return any(closest.likeness is Likeness.SAME_CONTENT for closest, *_ in self.similar.values())

    def lacks_schema_id(self, key: bytes) -> bool:
        """Whether a key has neither a record nor a schema id, although all of the topic's keys have an id."""
        has_only_schema_ids = self._has_schema_ids and not self._has_plain_keys
        return key not in self.found and self.wanted[key].schema is None and has_only_schema_ids


def key_name(key: bytes) -> str:
    """Name a key in a message."""
    text = key_text(key)
    return f"key {key.hex()} (hex)" if text is None else f"key {text!r}"
