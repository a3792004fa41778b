"""Prepares a producer's `PreparedSerializer`s, without letting a record overtake one that waits for them."""

import asyncio
from typing import Any

from ottla.client.arguments.validation import conform
from ottla.client.producer.serializing import FieldSerializer, RecordSerializers


async def prepare(fields: list[FieldSerializer], topic: str) -> None:
    """Get the functions of these serializers for a topic. Raises a serializer's exception."""
    for field in fields:
        assert field.preparer is not None
        resets = field.preparer._count_resets()
        name = conform("topic", topic, str)
        field.keep(name, await field.preparer.prepare(name, is_key=field.is_key), resets)


async def prepare_in_order(serializers: RecordSerializers, topic: str, key: Any, value: Any) -> None:
    """Prepare what a record needs, then wait for the topic's earlier records that are still preparing.

    Even a record that needs no preparation, such as a tombstone, waits here, so that it cannot overtake them.
    """
    waiting = serializers.last_waiting
    earlier = waiting.get(topic)
    own = waiting[topic] = asyncio.get_running_loop().create_future()

    def finish(_: object = None) -> None:
        own.set_result(None)
        if waiting.get(topic) is own:
            del waiting[topic]

    try:
        await prepare(serializers.missing(topic, key, value), topic)
        if earlier is not None:
            await asyncio.shield(earlier)
    finally:
        if earlier is None or earlier.done():
            finish()
        else:
            earlier.add_done_callback(finish)
