"""`DeadLetters`: an `on_error` policy that moves bad records to another topic and retries all others.

A record is bad by the type of its error, and never by the number of attempts. An outage of a database would otherwise
use up the attempts of every record, and move a whole topic.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated, NamedTuple

from ottla.client.arguments.forms import subscribed_topics
from ottla.client.arguments.validation import check_fields, wrong_type

ErrorTypes = type[Exception] | tuple[type[Exception], ...]


def _error_types(name: str, value: object) -> ErrorTypes:
    types = tuple(value) if isinstance(value, tuple | list | set) else (value,)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in types):
        raise wrong_type(name, value, "an exception class, or a tuple of them")
    return types


@dataclass(frozen=True, slots=True)
class DeadLetters:
    """An `on_error` for `Consumer.process` that stores bad records in a topic, and retries all other failures.

    A record is bad if a deserializer rejects it, or if the handler raises one of `bad` or a group of only those. It is
    skipped only after the topic has acknowledged its key, value and headers. The headers `ottla.dead.origin`,
    `ottla.dead.timestamp`, `ottla.dead.group` and `ottla.dead.error` are added.

    Any other failure, also one to store the record, is retried for ever. The delay doubles from 0.1 s to 30 s. With
    `until_end`, an error that shows a bug, such as `AttributeError`, is raised after `api_timeout_ms`.

    The errors that show a bug are Python's own `AttributeError`, `TypeError`, `NameError`, `KeyError`, `IndexError`,
    `ValueError`, `ArithmeticError`, `AssertionError`, `ImportError`, `SyntaxError`, `NotImplementedError` and
    `RecursionError`. A library's error, the program's own, or one that follows from any other error may be an outage.

    A deserializer's error is retried if the network, a file or a missing module caused it. So are the errors of
    confluent-kafka, httpx, requests, aiohttp and urllib, except for an unknown schema and HTTP 400, 404 and 422. For an
    outage of any other service, raise `ConnectionError`.

    A record above 1 MiB, or one that the topic refuses as too large, is sent with zstd. A letter that fails again may
    pass down a chain of topics, which its header `ottla.dead.path` lists. It is never stored in the same topic twice,
    nor does a consumer of its own dead-letter topic store a letter that has a path. Such a letter stays where it is,
    with a warning.

    Attributes:
        topic: The dead-letter topic, which is written with the consumer's addresses and connection settings.
        bad: The exceptions by which the handler says that no later attempt can succeed.
        retry_undecodable: Retry a record that a deserializer rejects, unless the error is one of `bad`. A registry that
            has lost its schemas then holds the records back, and so does a record that nobody can decode.
    """

    topic: str
    bad: Annotated[ErrorTypes, _error_types] = ()
    retry_undecodable: bool = False

    def __post_init__(self) -> None:
        check_fields(self)
        subscribed_topics([self.topic])  # refuses an illegal name now, and not at the first bad record


def _set_state(policy: DeadLetters, state: list[object]) -> None:
    """A pickle of 0.8.0 ends before `retry_undecodable`."""
    for field, value in zip(fields(policy), [*state, False], strict=False):
        object.__setattr__(policy, field.name, value)


# In Python 3.11.2, `dataclass` would replace a method of this name.
DeadLetters.__setstate__ = _set_state  # type: ignore[attr-defined]


class ReplayResult(NamedTuple):
    """What `Consumer.replay` has done. After a stop, the letters that it has not reached are not counted.

    Attributes:
        finished: How many letters it has handled.
        unfinished: How many it has tried and left for the next replay, because they are still bad.
    """

    finished: int
    unfinished: int
