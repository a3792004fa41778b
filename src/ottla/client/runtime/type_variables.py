"""The type parameters of consumers, records, producers and serializers.

Each defaults to `Any`, so that a bare annotation such as `Consumer`, or a client without serializers, accepts anything.
They are not written as `class Consumer[K, V]`, because that syntax cannot declare the variance that users rely on.
"""

from typing import Any, TypeVar

ReadT = TypeVar("ReadT", covariant=True, default=Any)
"""What a deserializer returns."""
ReadKeyT = TypeVar("ReadKeyT", covariant=True, default=Any)
ReadValueT = TypeVar("ReadValueT", covariant=True, default=Any)

NewKeyT = TypeVar("NewKeyT", covariant=True, default=Any)
"""The key of an output of `transform`, before it is serialized."""
NewValueT = TypeVar("NewValueT", covariant=True, default=Any)

SentT = TypeVar("SentT", contravariant=True, default=Any)
"""What a serializer accepts."""
SentKeyT = TypeVar("SentKeyT", contravariant=True, default=Any)
SentValueT = TypeVar("SentValueT", contravariant=True, default=Any)

HandledT = TypeVar("HandledT", contravariant=True, default=Any)
"""The records that a batch's handler takes."""
ResultT = TypeVar("ResultT", covariant=True, default=Any)
"""What that handler returns."""
