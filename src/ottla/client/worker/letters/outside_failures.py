"""Tells outages from rejected records and from bugs, by the errors that they cause. No I/O.

A deserializer that lacks a service, file or module would fail for any record, so `DeadLetters` must retry it. Otherwise
an outage would move a whole topic.
"""

from collections.abc import Iterator
from http import HTTPStatus
from typing import Final

from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.foreign_errors import attribute_of
from ottla.client.runtime.outage import is_outage
from ottla.errors import KafkaError, UnknownTopicId, UnknownTopicOrPartition

HTTP_PACKAGES: Final = frozenset({"aiohttp", "http", "httpcore", "httpx", "httpx2", "requests", "urllib", "urllib3"})
"""Their errors need not come from an `OSError`, as when a proxy closes the connection without a response."""
REJECTIONS: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.UNPROCESSABLE_ENTITY)
"""With these a service objects to the data, or to something that the data names."""
BUGS: Final = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ImportError,
    IndexError,
    KeyError,
    NameError,
    NotImplementedError,
    RecursionError,
    SyntaxError,
    TypeError,
    ValueError,
)


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and those that led to it. Libraries wrap a refused connection in errors of their own."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def is_outside_failure(error: BaseException) -> bool:
    """Return whether this error, apart from its causes, shows that a service, file or module is unavailable."""
    if isinstance(error, RegistryError):
        return not error.is_not_found
    if (status := _number(error, "http_status_code")) is not None:  # confluent-kafka's registry client
        return not RegistryError("", status, _number(error, "error_code") or 0).is_not_found
    if (status := _http_status(error)) is not None:
        return status not in REJECTIONS
    if any(kind.__module__.partition(".")[0] in HTTP_PACKAGES for kind in type(error).__mro__):
        return True
    if isinstance(error, OSError):  # gzip and bz2 also raise it for bad data, but without a number
        return error.errno is not None or isinstance(error, ConnectionError | TimeoutError)
    return isinstance(error, ImportError) or (isinstance(error, KafkaError) and error.retriable)


def is_cluster_outage(error: BaseException) -> bool:
    """Return whether Ottla's client has raised this error because the brokers or the registry are unavailable."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_cluster_outage, error.exceptions))
    if isinstance(error, UnknownTopicOrPartition | UnknownTopicId):  # retriable, but the topic may never exist
        return False
    return isinstance(error, RegistryUnavailable) or (isinstance(error, KafkaError) and is_outage(error))


def is_bug(error: BaseException) -> bool:
    """Return whether this error, apart from its causes, is one by which Python itself reports a faulty program.

    A library's subclass does not count: an outage can cause a `JSONDecodeError`, which is a `ValueError`.
    """
    return isinstance(error, BUGS) and type(error).__module__ == "builtins"


def mark_as_of_output(error: Exception) -> Exception:
    """Mark the error of a stage's output, so that either `is_bad_output` or `is_serializer_outage` holds for it."""
    is_refusal = isinstance(error, KafkaError | RegistryError)
    vars(error)["is_of_output"] = is_refusal or not any(map(is_outside_failure, causes(error)))
    return error


def is_bad_output(error: BaseException) -> bool:
    """Return whether a serializer, the registry or a broker has refused a stage's output with this error."""
    return attribute_of(error, "is_of_output") is True


def is_serializer_outage(error: BaseException) -> bool:
    """Return whether a stage's serializer has raised this error because a service, file or module is unavailable."""
    return attribute_of(error, "is_of_output") is False


def _http_status(error: BaseException) -> int | None:
    for holder in (error, attribute_of(error, "response")):
        status = _number(holder, "status_code") or _number(holder, "status")
        if status is not None and status >= HTTPStatus.MULTIPLE_CHOICES:
            return status
    return None


def _number(holder: object, name: str) -> int | None:
    value = attribute_of(holder, name)
    return value if isinstance(value, int) else None
