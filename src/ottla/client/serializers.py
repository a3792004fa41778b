"""Serializers and deserializers for keys and values. None is never passed to them: it marks a tombstone."""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Final, Generic, NoReturn

from ottla.client.runtime.outage import Outage
from ottla.client.runtime.type_variables import ReadT, SentT
from ottla.common.records.record import Headers
from ottla.common.schemas.json_keys import refuse_merged_keys

Serializer = Callable[[SentT], bytes | bytearray | memoryview | str | None]
"""Called with a key or value that is not None. Text that it returns is sent as UTF-8."""

type CheckedSerializer = Callable[[Any], bytes | None]
"""A serializer whose result has been converted to bytes."""

Deserializer = Callable[[bytes], ReadT]
"""Called with the bytes of a key or value that is not None."""

_JSON_ENCODER: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False)
_JSON_DECODER: Final = json.JSONDecoder()
_JSON_SPACE: Final = " \t\n\r"


class PreparedSerializer(ABC, Generic[SentT]):
    """A serializer that needs I/O before a topic's first record, as one that uses a schema registry does."""

    @abstractmethod
    async def prepare(self, topic: str, *, is_key: bool) -> Serializer[SentT]:
        """Do the I/O. `send` raises any exception, and the next `send` tries again.

        Args:
            topic: The topic name.
            is_key: Whether the function is for keys.

        Returns:
            A function that does not block. The producer keeps it for the topic.
        """

    def _count_resets(self) -> int:
        """Return a number that rises when a test broker's reset has outdated the functions from `prepare`."""
        return 0


AnySerializer = Serializer[SentT] | PreparedSerializer[SentT] | Callable[[Any], NoReturn]
"""What a producer takes as a serializer.

The last option matches no useful function. Without it, pyright takes the parameter of `lambda text: text.encode()` for
an `object`, and rejects the lambda's body.
"""


class PreparedDeserializer(ABC, Generic[ReadT]):
    """A deserializer that needs I/O for some records. A consumer takes such a record only after the I/O succeeds."""

    @abstractmethod
    def prepared(self, data: bytes, headers: Headers, *, is_key: bool) -> Deserializer[ReadT] | None:
        """Select the function for a key or value. This neither blocks nor raises.

        Args:
            data: The key or value.
            headers: The record's headers.
            is_key: Whether `data` is the key.

        Returns:
            The function, which raises if the data is bad, or None if `prepare` must run first.
        """

    @abstractmethod
    async def prepare(self, data: bytes, headers: Headers, *, is_key: bool) -> None:
        """Do the I/O for the same arguments. A poll raises any exception, and the next one tries the record again."""

    def _latest_failure(self) -> Outage | None:
        """Return the latest attempt that failed within `prepare`, which may go on retrying for minutes."""
        return None


def serialize_text(text: str) -> bytes:
    """Encode text like Kafka's StringSerializer.

    Args:
        text: The key or value.

    Returns:
        Its UTF-8 encoding.
    """
    return text.encode()


def deserialize_text(data: bytes) -> str:
    """Decode text.

    Args:
        data: UTF-8 bytes.

    Returns:
        The text.

    Raises:
        UnicodeDecodeError: The data is not UTF-8.
    """
    return data.decode()


def serialize_json(value: object) -> bytes:
    """Encode a value as JSON.

    Args:
        value: Anything that `json.dumps` accepts.

    Returns:
        Compact JSON in UTF-8.

    Raises:
        TypeError: The value has no JSON representation.
        ValueError: It holds NaN or infinity, or a dict with keys that JSON cannot tell apart, such as 1 and "1".
    """
    text = _JSON_ENCODER.encode(value)
    refuse_merged_keys(text)
    return text.encode()


def deserialize_json(data: bytes) -> Any:
    """Decode JSON. It has the same result as `json.loads`, and is faster for short documents.

    Args:
        data: A JSON document.

    Returns:
        The decoded value.

    Raises:
        ValueError: The data is not JSON.
    """
    # For a short document, `json.loads` spends half of its time on looking for other encodings and for white space.
    try:
        text = str(data, "utf-8").strip(_JSON_SPACE)
        value, end = _JSON_DECODER.raw_decode(text)
        if end == len(text):
            return value
    except TypeError, ValueError:
        pass
    return json.loads(data)


def as_bytes(value: bytes | bytearray | memoryview | str) -> bytes:
    """The default serializer.

    Args:
        value: Bytes or text.

    Returns:
        The bytes, or the text as UTF-8.

    Raises:
        TypeError: The value has another type.
    """
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"bytes or str expected, not {type(value).__name__}; give the producer a serializer")


def checked(serializer: Serializer | None) -> CheckedSerializer:
    """Guard a serializer, so that a result of the wrong type cannot corrupt a batch shared with other records.

    Args:
        serializer: A custom serializer, or None for the default.

    Returns:
        A serializer that returns bytes or None, or raises `TypeError`.
    """
    if serializer is None:
        return as_bytes
    return lambda value: None if (data := serializer(value)) is None else as_bytes(data)
