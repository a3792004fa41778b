"""The arguments of one call of `process`, `transform` or `replay`."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from ottla.client.arguments.validation import check_callback
from ottla.client.consumer.decoding import deserialized_for_handler
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.worker.batched import Batched
from ottla.client.worker.failures import FailedRecord
from ottla.client.worker.letters.policy import DeadLetters
lazy from ottla.client.producer.new_record import NewRecord

if TYPE_CHECKING:
    from ottla.client.producer.producer import Producer

ORDERS: Final = ("key", "partition", "none")


class Receipts(Protocol):
    """How a replay notes that a dead letter is finished. Both methods take the raw letter."""

    def receipts_of(self, letter: ConsumerRecord) -> list[NewRecord[bytes, bytes]]:
        """Return the records to write with the letter's outputs. Any thread may call this."""

    def note_stored(self, letter: ConsumerRecord) -> None:
        """Note that their transaction has committed."""


class ProcessOptions(NamedTuple):
    """The settings of one call. The public arguments come first, in the order of `Consumer.process`."""

    handler: Callable[[Any], Any] | Batched
    concurrency: int
    order: str
    until_end: bool
    on_error: Callable[[FailedRecord], Any] | DeadLetters | None
    max_pending_records: int
    drain_timeout_ms: float
    uses_threads: bool = False
    is_replay: bool = False
    admits: Callable[[ConsumerRecord], bool] | None = None
    """For `replay` and a queue, which raw records the handler gets."""
    decode: Callable[[Any, Deserializers], Any] = deserialized_for_handler
    """Turns a raw record into the one for the handler."""
    producer: Producer | None = None
    """For `transform`, and the replay of its letters."""
    receipts: Receipts | None = None
    """For a replay with a producer, provides the receipts that join each letter's outputs."""
    outdated: str | None = None
    """The argument of `replay`."""

    @property
    def function(self) -> Callable[[Any], Any]:
        """The handler's function, which takes a record or a list of them."""
        return self.handler.handler if isinstance(self.handler, Batched) else self.handler

    def with_function(self, function: Callable[[Any], Any]) -> ProcessOptions:
        """Return the options with a wrapper in the place of `function`."""
        handler = self.handler
        return self._replace(handler=replace(handler, handler=function) if isinstance(handler, Batched) else function)

    def check(self) -> None:
        """Raise `TypeError` or `ValueError` for an invalid argument."""
        if self.uses_threads and isinstance(self.handler, Batched):
            check_callback("handler", self.function)
        if self.order not in ORDERS:
            raise ValueError(f"order is {self.order!r}; expected one of {', '.join(ORDERS)}")
        if self.outdated not in (None, "skip", "run"):
            raise ValueError(f"outdated is {self.outdated!r}; expected skip, run or None")
        for name, least in (("concurrency", 1), ("max_pending_records", 1), ("drain_timeout_ms", 0)):
            if getattr(self, name) < least:
                raise ValueError(f"{name} is {getattr(self, name)}; expected at least {least}")
