"""Arguments that have several accepted forms."""

import math
import re
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal

from ottla.client.arguments.validation import conform, wrong_type
from ottla.client.runtime.logs import client_logger
from ottla.client.serializers import as_bytes
from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.times import MAX_TIMESTAMP_MS, ExactTime, doubt_about
from ottla.common.records.record import Headers
from ottla.model import IsolationLevel, TopicPartition

_log = client_logger(__name__)

type Topics = str | Collection[str]
type Partitions = TopicPartition | Collection[TopicPartition]
type HeadersLike = Iterable[tuple[str, bytes | str | None]] | Mapping[str, bytes | str | None]
type IsolationLevelLike = (
    IsolationLevel | Literal["read_uncommitted", "read_committed", "READ_UNCOMMITTED", "READ_COMMITTED"]
)

if TYPE_CHECKING:

    class ConvertedField[GivenT, KeptT]:
        """Tells type checkers that a dataclass takes a field with a default as one type, and keeps it as another."""

        def __get__(self, instance: object, owner: object) -> KeptT: ...
        def __set__(self, instance: object, value: GivenT) -> None: ...


def flatten_topics(arguments: Iterable[Topics]) -> list[str]:
    """Accept both `subscribe("a", "b")` and, as in other clients, `subscribe(["a", "b"])`."""
    return [name for argument in arguments for name in ([argument] if isinstance(argument, str) else argument)]


def subscribed_topics(arguments: Iterable[Topics]) -> list[str]:
    """Like `flatten_topics`. Raises `ValueError` for an illegal name, for which a member would wait forever."""
    names = flatten_topics(arguments)
    for name in names:
        if not re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", name):
            raise ValueError(f"{name!r} is not a topic name; expected up to 249 letters, digits, '.', '_' and '-'")
    return names


def flatten_partitions(arguments: Iterable[Partitions]) -> list[TopicPartition]:
    """Accept partitions and collections of them."""
    return [one for given in arguments for one in ([given] if isinstance(given, TopicPartition) else given)]


def as_headers(headers: HeadersLike) -> Headers:
    """Accept a dict or pairs, with bytes or text as values. Raises `TypeError`."""
    if not hasattr(headers, "__iter__") and not hasattr(headers, "items"):
        raise wrong_type("headers", headers, "a dict or a list of pairs")
    pairs = []
    for pair in headers.items() if hasattr(headers, "items") else headers:
        name, value = pair if type(pair) is tuple and len(pair) == 2 else _as_pair(pair)
        if not isinstance(name, str):
            raise wrong_type("a name in headers", name, "a string")
        try:
            pairs.append((name, value if value is None or type(value) is bytes else as_bytes(value)))
        except TypeError:
            raise wrong_type(f"headers[{name}]", value, "bytes, a string or None") from None
    return tuple(pairs)


def _as_pair(header: object) -> tuple[Any, ...]:
    if (
        isinstance(header, Iterable)
        and not isinstance(header, str | bytes | set | Mapping)
        and len(pair := tuple(header)) == 2
    ):
        return pair
    raise wrong_type("an item of headers", header, "a pair of name and value")


def batch_limit(max_records: int | None) -> int:
    """Check the `max_records` of a poll, where None means no limit."""
    if max_records is None:
        return INT32_MAX
    limit: int = max_records if type(max_records) is int else conform("max_records", max_records, int)
    if limit < 1:
        raise ValueError(f"max_records must be at least 1, not {limit}")
    return limit


def poll_timeout_ms(timeout_ms: float | None) -> int | None:
    """Return a poll's timeout, or None for no limit. A negative one is a deadline that has passed."""
    if timeout_ms is None:
        return None
    if type(timeout_ms) is not int:
        conform("timeout_ms", timeout_ms, float)
    return None if timeout_ms > INT32_MAX else math.ceil(timeout_ms) if timeout_ms > 0 else 0


def warn_of_doubtful_time(timestamps_ms: Iterable[int]) -> None:
    """Warn of the first time to look up that may be in another unit. Records can have any timestamp, so it is used."""
    for timestamp_ms in timestamps_ms:
        is_plain = 0 <= timestamp_ms <= MAX_TIMESTAMP_MS and not isinstance(timestamp_ms, ExactTime)
        if is_plain and (doubt := doubt_about(f"{timestamp_ms:d}")):
            _log.warning(
                "the time to look up, %d, %s; if it is meant as milliseconds, pass it as ottla.times.ExactTime",
                timestamp_ms,
                doubt,
            )
            return
