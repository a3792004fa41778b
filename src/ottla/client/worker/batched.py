"""`Batched`: makes a worker call its handler with lists of records."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Generic

from ottla.client.arguments.validation import NON_NEGATIVE_INT32, POSITIVE_INT32, check_settings, wrong_type
from ottla.client.runtime.type_variables import HandledT, ResultT


def _function(name: str, value: object) -> object:
    if not callable(value):
        raise wrong_type(name, value, "a function that takes a list of records")
    return value


@dataclass(frozen=True)
class Batched(Generic[HandledT, ResultT]):
    """Wraps a handler that takes a list of records, for `process`, `transform` and `replay`.

    A batch has records of any partitions, those of each partition in offset order, and is never empty. It may hold many
    records of one key. `concurrency` counts batches. Two that run at once share no key of a partition with
    `order="key"`, and no partition with `order="partition"`. With `order="none"`, and in a queue, they may share both.

    When the handler returns, all its records are finished. For `transform` it returns one entry for each record, in the
    same order, and must not change its list. An entry is what a plain handler returns.

    If the handler raises one of the `bad` errors of `DeadLetters`, the batch is split in halves, which run in order,
    until the bad record is alone. So the handler must be atomic or idempotent. After any other error, `DeadLetters`
    retries the same batch. An `on_error` function decides about single records, so for it every error splits the batch.
    A record that cannot be decoded goes to `on_error` alone, and never reaches the handler. If the handler returns
    `Retry`, also as one entry of a list, the whole batch runs again.

    Attributes:
        handler: The function that takes a batch.
        max_records: The most records in a batch. A batch starts as soon as it is full, or as full as
            `max_pending_records` and `max_buffered_bytes` allow.
        max_wait_ms: The longest time that a record waits for its batch to fill.
    """

    handler: Annotated[Callable[[list[HandledT]], ResultT], _function]
    max_records: int = 500
    max_wait_ms: int = 50

    def __post_init__(self) -> None:
        check_settings(self, max_records=POSITIVE_INT32, max_wait_ms=NON_NEGATIVE_INT32)
