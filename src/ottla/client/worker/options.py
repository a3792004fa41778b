"""The arguments of one call of `process`, `transform` or `replay`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.worker.failures import FailedRecord
from ottla.client.worker.letters.policy import DeadLetters

if TYPE_CHECKING:
    from ottla.client.producer.producer import Producer

ORDERS: Final = ("key", "partition", "none")


class ProcessOptions(NamedTuple):
    """The public arguments come first, in the order of `Consumer.process`."""

    handler: Callable[[ConsumerRecord], Any]
    concurrency: int
    order: str
    until_end: bool
    on_error: Callable[[FailedRecord], Any] | DeadLetters | None
    max_pending_records: int
    drain_timeout_ms: float
    uses_threads: bool = False
    admits: Callable[[ConsumerRecord], bool] | None = None
    """For `replay`, which raw records the handler gets."""
    producer: Producer | None = None
    """For `transform`, and the replay of its letters."""

    def check(self) -> None:
        if self.order not in ORDERS:
            raise ValueError(f"order is {self.order!r}; expected one of {', '.join(ORDERS)}")
        for name, least in (("concurrency", 1), ("max_pending_records", 1), ("drain_timeout_ms", 0)):
            if getattr(self, name) < least:
                raise ValueError(f"{name} is {getattr(self, name)}; expected at least {least}")
