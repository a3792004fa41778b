"""Raises the errors that calls on several topics, partitions or groups return in place of a result."""

from collections.abc import Mapping

from ottla.errors import KafkaError


def or_raise[R](result: R | KafkaError) -> R:
    """Return a result, or raise it if it is an error."""
    if isinstance(result, KafkaError):
        raise result
    return result


def all_or_raise[K, R](results: Mapping[K, R | KafkaError]) -> dict[K, R]:
    """Return the results, or raise the first error among them."""
    return {key: or_raise(result) for key, result in results.items()}
