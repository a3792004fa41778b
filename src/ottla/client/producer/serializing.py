"""Applies a producer's `PreparedSerializer`s, without letting a record overtake one that waits for them."""

import asyncio
from typing import Any

from ottla.client.arguments.validation import conform
from ottla.client.serializers import CheckedSerializer, PreparedSerializer, Serializer, checked


class Serialized(bytes):
    """Data that the blocking producer has already serialized, on the calling thread."""


class TopicSerializers:
    """The functions of a key's and a value's serializer, for each topic. None stands for a plain serializer."""

    def __init__(self, key: PreparedSerializer | None, value: PreparedSerializer | None) -> None:
        self._given = {True: key, False: value}
        self._prepared: dict[tuple[str, bool], CheckedSerializer] = {}
        self._resets: dict[tuple[str, bool], int] = {}
        self._last_waiting: dict[str, asyncio.Future[None]] = {}

    def prepared(self, topic: str, is_key: bool) -> CheckedSerializer | None:
        """Return the function for a topic's keys or values, if `prepare` has succeeded and it is not outdated."""
        given = self._given[is_key]
        if given is None or self._resets.get((topic, is_key)) != given._count_resets():
            return None
        return self._prepared[topic, is_key]

    async def prepare(self, topic: str, is_key: bool) -> CheckedSerializer:
        """Return the function for a topic's keys or values. Raises the serializer's exception."""
        given = self._given[is_key]
        assert given is not None
        resets = given._count_resets()
        function = checked(await given.prepare(conform("topic", topic, str), is_key=is_key))
        if self._resets.get((topic, is_key)) != resets:
            self._prepared[topic, is_key] = function
            self._resets[topic, is_key] = resets
        return self._prepared[topic, is_key]

    async def apply(self, topic: str, key: Any, value: Any) -> list[Any]:
        """Return the key and the value. One that has a plain serializer is unchanged."""
        missing = self.missing(topic, key, value)
        if missing or topic in self._last_waiting:
            await self._prepare_in_order(topic, missing)
        return self.serialize(topic, key, value)

    def missing(self, topic: str, key: Any, value: Any) -> list[bool]:
        """Return `is_key` for each function that a record needs and `prepare` has not made yet."""
        return [
            is_key
            for is_key, data in ((True, key), (False, value))
            if data is not None and self._given[is_key] is not None and self.prepared(topic, is_key) is None
        ]

    def serialize(self, topic: str, key: Any, value: Any) -> list[Any]:
        """Like `apply`, if nothing is missing. Any thread may call this."""
        return [self._serialize(topic, True, key), self._serialize(topic, False, value)]

    def _serialize(self, topic: str, is_key: bool, data: Any) -> Any:
        if data is None or self._given[is_key] is None:
            return data
        return bytes(data) if type(data) is Serialized else self._prepared[topic, is_key](data)

    async def _prepare_in_order(self, topic: str, missing: list[bool]) -> None:
        """Prepare the `missing` serializers, then wait for the topic's earlier records that are still preparing.

        Even a record that needs no preparation, such as a tombstone, waits here, so that it cannot overtake them.
        """
        earlier = self._last_waiting.get(topic)
        own = self._last_waiting[topic] = asyncio.get_running_loop().create_future()

        def finish(_: object = None) -> None:
            own.set_result(None)
            if self._last_waiting.get(topic) is own:
                del self._last_waiting[topic]

        try:
            for is_key in missing:
                await self.prepare(topic, is_key)
            if earlier is not None:
                await asyncio.shield(earlier)
        finally:
            if earlier is None or earlier.done():
                finish()
            else:
                earlier.add_done_callback(finish)


def split(serializer: Serializer | PreparedSerializer | None) -> tuple[Serializer | None, PreparedSerializer | None]:
    """Return a serializer as the first item if it is a plain function, and otherwise as the second."""
    return (None, serializer) if isinstance(serializer, PreparedSerializer) else (serializer, None)
