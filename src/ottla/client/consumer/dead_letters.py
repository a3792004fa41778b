"""`DeadLetters`: an `on_error` policy that moves bad records to another topic and retries all others.

A record is bad by the type of its error, and never by the number of attempts. An outage of a database would otherwise
use up the attempts of every record, and move a whole topic.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated

from ottla.client.arguments import subscribed_topics
from ottla.client.consumer.failures import FailedRecord
from ottla.client.registry.errors import RegistryError
from ottla.client.validation import check_fields, wrong_type
from ottla.errors import KafkaError

ErrorTypes = type[Exception] | tuple[type[Exception], ...]


def _error_types(name: str, value: object) -> ErrorTypes:
    types = tuple(value) if isinstance(value, tuple | list | set) else (value,)
    if not all(isinstance(one, type) and issubclass(one, Exception) for one in types):
        raise wrong_type(name, value, "an exception class, or a tuple of them")
    return types


@dataclass(frozen=True, slots=True)
class DeadLetters:
    """An `on_error` for `Consumer.process` that stores bad records in a topic, and retries all other failures.

    A record is bad if a deserializer rejects it, or if the handler raises one of `bad`. It is skipped only after the
    topic has acknowledged its key, value and headers. The headers `ottla.dead.origin`, `ottla.dead.timestamp`,
    `ottla.dead.group` and `ottla.dead.error` are added.

    Any other failure, also one to store the record, is retried for ever. The delay doubles from 0.1 s to 30 s.

    Attributes:
        topic: The dead-letter topic, which is written with the consumer's addresses and connection settings.
        bad: The exceptions by which the handler says that no later attempt can succeed.
    """

    topic: str
    bad: Annotated[ErrorTypes, _error_types] = ()

    def __post_init__(self) -> None:
        check_fields(self)
        subscribed_topics([self.topic])  # refuses an illegal name now, and not at the first bad record


def is_bad(policy: DeadLetters, failed: FailedRecord) -> bool:
    """Return whether the record itself is at fault."""
    error = failed.error
    is_from_deserializer = getattr(error, "consumer_record", None) is failed.record
    if is_from_deserializer:
        return not any(map(_is_outside_failure, _causes(error)))
    return _consists_of(error, policy.bad)


def _consists_of(error: BaseException, types: ErrorTypes) -> bool:
    """A handler's `TaskGroup` wraps its errors in a group. If one of them may pass, the record is retried."""
    if isinstance(error, types):
        return True
    return isinstance(error, ExceptionGroup) and all(_consists_of(one, types) for one in error.exceptions)


def _is_outside_failure(error: BaseException) -> bool:
    """Return whether a deserializer has failed for lack of a service, file or module, and so would for any record."""
    if isinstance(error, RegistryError):
        return not error.is_not_found
    if isinstance(error, OSError):  # gzip and bz2 also raise it for bad data, but without a number
        return error.errno is not None or isinstance(error, ConnectionError | TimeoutError)
    return isinstance(error, ImportError) or (isinstance(error, KafkaError) and error.retriable)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and those that led to it. HTTP libraries wrap a refused connection in errors of their own."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__
