"""What the `on_error` callback of `Consumer.process` receives and returns."""

from dataclasses import dataclass
from numbers import Number

from ottla.client.arguments.validation import NON_NEGATIVE_INT32, check_settings
from ottla.client.consumer.records import ConsumerRecord


@dataclass(frozen=True, slots=True)
class FailedRecord:
    """A record whose handler or deserializer has raised.

    Attributes:
        record: The record, with its key and value as bytes. In a queue's worker, it is a `ShareRecord`.
        error: The exception.
        attempts: How often this consumer has tried the record, from 1. It starts again after a rebalance.
    """

    record: ConsumerRecord
    error: Exception
    attempts: int


@dataclass(frozen=True, slots=True)
class Retry:
    """Try the record again. Until then it holds back its key and the commit, but no worker.

    A handler or an `on_error` function returns this; it cannot be raised. A handler's `Retry` counts as an attempt,
    repeats a whole batch, and is not passed to an `on_error` function.

    Attributes:
        delay_ms: How long to wait first. A negative delay, as until a time that has just passed, becomes 0.
    """

    delay_ms: int = 1000

    def __post_init__(self) -> None:
        if isinstance(self.delay_ms, Number) and self.delay_ms < 0:
            object.__setattr__(self, "delay_ms", 0)
        check_settings(self, delay_ms=NON_NEGATIVE_INT32)


@dataclass(frozen=True, slots=True)
class Skip:
    """Count the record as finished, so that it is committed."""
