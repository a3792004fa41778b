"""Finds the errors in a response of any API, with the topic and partition that each belongs to."""

from typing import Any, Final, NamedTuple, cast, final

from ottla.common.protocol.schema import EncodedArray, Message, StructType
from ottla.errors import KafkaError, MemberIdRequired, error_for_code
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.entries import (
    partition_of,
    topic_of,
)
from ottla.server.dialects.kafka.handlers.fetch_encoding import TopicsEncoder

MAX_PER_CODE: Final = 20
"""Bounds the work for a response in which thousands of partitions failed alike."""


class ResponseError(NamedTuple):
    error: KafkaError
    topic: str | None
    partition: int | None


@final
class _Layout:
    """The fields of a struct type that can lead to an error code."""

    __slots__ = ("arrays", "codes")

    def __init__(self, struct: StructType) -> None:
        fields = struct.SCHEMA.fields
        self.codes = [field.name for field in fields if field.name.endswith("error_code")]
        self.arrays: list[tuple[str, _Layout]] = []
        for field in fields:
            if field.type == "array" and isinstance(field.of, StructType):
                element = _Layout(field.of)
                if element.codes or element.arrays:
                    self.arrays.append((field.name, element))


_LAYOUTS: Final[dict[object, _Layout]] = {}
type Found = dict[int, list[ResponseError]]


def response_errors(response: Message, broker: Broker) -> Found:
    """Return the first errors of each code. MEMBER_ID_REQUIRED is omitted, because it is part of every join."""
    layout = _LAYOUTS.get(type(response))
    if layout is None:
        layout = _LAYOUTS[type(response)] = _Layout(type(response))
    found: Found = {}
    _search(response, None, layout, broker, found)
    return found


def _search(item: object, parent: object, layout: _Layout, broker: Broker, found: Found) -> None:
    for name in layout.codes:
        code: int = getattr(item, name)
        if code and code != MemberIdRequired.code and _has_space(found, code):
            error = error_for_code(code, getattr(item, name.replace("_code", "_message"), None) or None)
            topic = topic_of(item, broker) or topic_of(parent, broker)
            found[code].append(ResponseError(cast(KafkaError, error), topic, partition_of(item)))
    for name, element in layout.arrays:
        children: Any = getattr(item, name)
        if isinstance(children, EncodedArray):
            if isinstance(children.source, TopicsEncoder):
                _search_reads(children.source, found)
            elif isinstance(children.source, list):
                children = [*children.source, *children]
        if children:
            for child in children:
                _search(child, item, element, broker, found)


def _search_reads(fetched: TopicsEncoder, found: Found) -> None:
    for index, read in enumerate(fetched.reads):
        if read.error is not None and _has_space(found, read.error.code):
            entry = fetched.entries[index]
            found[read.error.code].append(ResponseError(read.error, entry.topic, entry.partition))


def _has_space(found: Found, code: int) -> bool:
    return len(found.setdefault(code, [])) < MAX_PER_CODE
