"""Arguments that name several topics, groups or partitions."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TypeAlias, cast

from ottla.model import TopicPartition

Topics: TypeAlias = str | Collection[str]
Partitions: TypeAlias = TopicPartition | Collection[TopicPartition]


def flatten_topics(arguments: Iterable[Topics]) -> list[str]:
    """Accept both `subscribe("a", "b")` and, as in other clients, `subscribe(["a", "b"])`."""
    names = [name for argument in arguments for name in ([argument] if isinstance(argument, str) else argument)]
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f"topic names must be strings, not {names!r}")
    return names


def flatten_partitions(arguments: Iterable[Partitions]) -> list[TopicPartition]:
    """Accept partitions and collections of them. A plain `(topic, number)` pair counts as a partition."""
    partitions: list[object] = []
    for argument in arguments:
        reject_string("partitions", argument)
        is_single = isinstance(argument, tuple) and any(isinstance(field, str) for field in argument)
        partitions.extend([argument] if is_single else argument)
    return cast("list[TopicPartition]", partitions)


def reject_string(parameter: str, value: object) -> None:
    """Raise `TypeError` for a string in place of a collection, where each character would count as an item."""
    if isinstance(value, str):
        raise TypeError(f"{parameter} is the string {value!r}; expected a list of {parameter.replace('_', ' ')}")
