"""`NewRecord`: an output that a handler of `Consumer.transform` returns."""

from collections.abc import Iterable
from typing import Generic, NamedTuple

from ottla.client.arguments.forms import HeadersLike
from ottla.client.runtime.type_variables import NewKeyT, NewValueT


class NewRecord(NamedTuple, Generic[NewKeyT, NewValueT]):
    """A record to write, with the arguments of `Producer.send`. The producer's serializers convert its key and value.

    Its type parameters are those of the key and the value, as in `NewRecord[str, Entry]`.

    Attributes:
        topic: The topic name.
        value: The value, or None for a tombstone.
        key: The key, which selects the partition by default.
        partition: An explicit partition number.
        headers: A dict, or pairs of name and value. Values are bytes, text or None.
        timestamp_ms: The record's timestamp; by default the time at which its handler returns.
    """

    topic: str
    value: NewValueT | None
    key: NewKeyT | None = None
    partition: int | None = None
    headers: HeadersLike = ()
    timestamp_ms: int | None = None


Outputs = Iterable[NewRecord[NewKeyT, NewValueT]] | NewRecord[NewKeyT, NewValueT] | None
"""What a handler of `Consumer.transform` returns."""
