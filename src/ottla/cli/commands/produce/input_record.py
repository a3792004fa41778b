"""The record that the readers of `ottla produce` pass to its sender."""

from __future__ import annotations

from dataclasses import dataclass

from ottla.model import TopicPartition
from ottla.records.record import Headers


@dataclass(slots=True)
class InputRecord:
    """A record to send. `where` locates it in the input, for error messages. `origin` is where it was read."""

    where: str
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None
    origin: TopicPartition | None = None
