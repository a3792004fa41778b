"""Carries a `SchemasTopic` across the link between a broker and its registry's process."""

from typing import Any

from ottla.errors import BrokerNotAvailable, KafkaError, error_for_code
from ottla.server.registry.storage.topic import Attempt, SchemasTopic, TopicChunk
from ottla.server.web.link import BrokerLink, BrokerUnavailable


async def serve_call(topic: SchemasTopic, method: str, *arguments: object) -> tuple[Any, int, str]:
    """The broker's side. Returns the result, an error code and its message."""
    try:
        return await getattr(topic, method)(*arguments), 0, ""
    except KafkaError as error:
        return None, error.code, str(error)


class LinkedTopic:
    """The registry's side."""

    def __init__(self, link: BrokerLink) -> None:
        self._link = link

    async def create(self) -> None:
        await self._call("create")

    async def describe(self) -> tuple[int, str]:
        described: tuple[int, str] = await self._call("describe")
        return described

    async def restore_time(self) -> int:
        time_ms: int = await self._call("restore_time")
        return time_ms

    async def read(self, offset: int) -> TopicChunk | None:
        chunk: TopicChunk | None = await self._call("read", offset)
        return chunk

    async def append(self, attempt: Attempt) -> None:
        await self._call("append", attempt)

    async def _call(self, method: str, *arguments: object) -> Any:
        try:
            result, code, message = await self._link.call("topic", method, *arguments)
        except BrokerUnavailable as error:
            raise BrokerNotAvailable(str(error)) from None
        if (failure := error_for_code(code, message)) is not None:
            raise failure
        return result
