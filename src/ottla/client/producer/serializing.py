"""Turns keys and values into bytes, on any thread. `preparing.py` does the I/O that some serializers need first."""

from collections.abc import Callable
from typing import Any, Final, final

from ottla.client.serializers import PreparedSerializer, as_bytes

ANY_VALUE: Final = object()
"""Stands for the values of a `send_many` when it prepares its serializers, before it has read any."""


@final
class FieldSerializer:
    """A producer's serializer for keys, or that for values. A `PreparedSerializer` has a function for each topic."""

    def __init__(self, given: Any, *, is_key: bool) -> None:
        self.is_key = is_key
        self.preparer: PreparedSerializer | None = given if isinstance(given, PreparedSerializer) else None
        self._plain: Callable[[Any], object] | None = given if self.preparer is None else None
        self._functions: dict[str, Callable[[Any], object]] = {}
        self._resets: dict[str, int] = {}

    def is_prepared(self, topic: Any) -> bool:
        """Return whether the function for a topic is at hand, and not outdated."""
        preparer = self.preparer
        return preparer is None or self._resets.get(topic) == preparer._count_resets()

    def keep(self, topic: str, function: Callable[[Any], object], resets: int) -> None:
        """Store the result of `prepare`. `resets` is what `_count_resets` returned before that call began."""
        if self._resets.get(topic) != resets:
            self._functions[topic] = function
            self._resets[topic] = resets

    def apply(self, topic: str, data: Any) -> bytes | None:
        """Serialize a key or value. A result of the wrong type raises, because it would corrupt a shared batch."""
        if data is None:
            return None
        if self._plain is not None:
            data = self._plain(data)
        elif self.preparer is not None:
            data = self._functions[topic](data)
        if data is None or isinstance(data, bytes):
            return data
        return data.encode() if isinstance(data, str) else as_bytes(data)


@final
class RecordSerializers:
    """The two serializers of a producer."""

    def __init__(self, key: Any, value: Any) -> None:
        self.key = FieldSerializer(key, is_key=True)
        self.value = FieldSerializer(value, is_key=False)
        self.are_plain = self.key.preparer is None and self.value.preparer is None
        self.last_waiting: dict[str, Any] = {}
        """For each topic, a future that is done when the latest record that waits for a preparation may go on."""

    def can_serialize(self, topic: Any, key: Any, value: Any) -> bool:
        """Return whether the functions that a record needs are at hand."""
        return self.are_plain or (
            (key is None or self.key.is_prepared(topic)) and (value is None or self.value.is_prepared(topic))
        )

    def is_ready(self, topic: Any, key: Any, value: Any) -> bool:
        """Return whether a record can be serialized now, without overtaking one that waits for a preparation."""
        return self.are_plain or (topic not in self.last_waiting and self.can_serialize(topic, key, value))

    def missing(self, topic: Any, key: Any, value: Any) -> list[FieldSerializer]:
        """Return the serializers that must be prepared for a record."""
        needed = [field for field, data in ((self.key, key), (self.value, value)) if data is not None]
        return [field for field in needed if not field.is_prepared(topic)]
