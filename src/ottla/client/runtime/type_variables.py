"""The type parameters of consumers, records, producers and serializers.

Each defaults to `Any`, so that a bare annotation such as `Consumer`, or a client without serializers, accepts anything.
"""

from typing import Any

from typing_extensions import TypeVar  # that of `typing` has no defaults before Python 3.13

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
