"""Serializes what the handler of a stage has returned, and leaves the outputs with their records. No I/O.

Each output is serialized before the next is taken, because a generator may yield one object again with other content.
An output may first need its topic or its schema. So this is written as steps, which yield each such `Preparation` to a
caller that can wait for it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Iterable, Iterator
from typing import Protocol, TypeGuard

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.output_serializer import Output, OutputSerializer
from ottla.client.registry.errors import RegistryError
from ottla.client.runtime.logs import records_text
from ottla.client.worker.jobs import Batch, Job, Work
from ottla.client.worker.letters.outside_failures import causes, is_outside_failure
from ottla.errors import KafkaError


class Receipts(Protocol):
    """How a replay notes that a dead letter is finished. Both methods take the raw letter."""

    def receipts_of(self, letter: ConsumerRecord) -> list[NewRecord[bytes, bytes]]:
        """Return the records to write with the letter's outputs. Any thread may call this."""

    def note_stored(self, letter: ConsumerRecord) -> None:
        """Note that their transaction has committed."""


class Preparation:
    """An output whose topic or serializers are not at hand. The caller sets `error` if it cannot get them."""

    def __init__(self, job: Job, output: NewRecord) -> None:
        self.job = job
        self.output = output
        self.error: Exception | None = None


class OutputSteps:
    def __init__(self, serializer: OutputSerializer, receipts: Receipts | None) -> None:
        self._serializer = serializer
        self._receipts = receipts

    def keep(self, work: Work, result: object) -> Iterator[Preparation]:
        """Raises if the result cannot be used. The work then has no outputs."""
        if isinstance(work, Job):
            outputs: list[Output] = []
            yield from self._serialize(work, result, outputs)
            work.outputs = tuple(outputs)
        else:
            yield from self._keep_entries(work, result)

    def _keep_entries(self, batch: Batch, result: object) -> Iterator[Preparation]:
        """The error of one entry becomes the refusal of its record, so that the other records need no further call."""
        jobs = batch.handled
        if isinstance(result, NewRecord) or not _is_listing(result):
            raise _wrong_entries("None" if result is None else f"a {type(result).__name__}", len(jobs))
        outputs: list[tuple[Output, ...]] = []
        refusals: dict[Job, Exception] = {}
        for entry in result:
            if len(outputs) == len(jobs):
                raise _wrong_entries(f"more than {len(jobs)} entries", len(jobs))
            job = jobs[len(outputs)]
            own: list[Output] = []
            try:
                if isinstance(entry, NewRecord) and self._receipts is None and self._serializer.is_prepared(entry):
                    own.append(self._serialize_prepared(entry))  # the usual entry is spared a generator
                else:
                    yield from self._serialize(job, entry, own)
            except Exception as error:
                if job.is_blameless:
                    raise
                refusals[job], own = error, []
            outputs.append(tuple(own))
        if len(outputs) < len(jobs):
            raise _wrong_entries(f"{len(outputs)} entries", len(jobs))
        if batch.is_list_changed:  # checked last, because a generator has only now run
            raise ValueError(
                "the handler has changed its list of records, so its entries cannot be matched with them; "
                "work on a copy, and return the entries in the order of the original list"
            )
        for index, job in enumerate(jobs):
            job.outputs, job.refusal = outputs[index], refusals.get(job)

    def _serialize(self, job: Job, result: object, outputs: list[Output]) -> Iterator[Preparation]:
        """Append what the transaction of one record writes."""
        serializer = self._serializer
        for output in _outputs_of(result):
            if not isinstance(output, NewRecord):
                raise _wrong_output(result, output)
            if not serializer.is_prepared(output):
                preparation = Preparation(job, output)
                yield preparation
                if preparation.error is not None:
                    raise preparation.error
            outputs.append(self._serialize_prepared(output))
        if self._receipts is not None:
            outputs.extend([serializer.raw(receipt) for receipt in self._receipts.receipts_of(job.record)])

    def _serialize_prepared(self, output: NewRecord) -> Output:
        try:
            return self._serializer.serialize(output)
        except StopIteration as error:  # it would end a compiled generator as if all outputs were kept
            raise mark_as_of_output(RuntimeError("a serializer has raised StopIteration")) from error
        except Exception as error:
            mark_as_of_output(error)
            raise


def mark_as_of_output(error: Exception) -> Exception:
    """Note that an output has caused this error, and no outage. A run with `until_end` does not retry it for ever."""
    is_refusal = isinstance(error, KafkaError | RegistryError)
    vars(error)["is_of_output"] = is_refusal or not any(map(is_outside_failure, causes(error)))
    return error


def _is_listing(result: object) -> TypeGuard[Iterable[object]]:
    """A future is iterable too."""
    return isinstance(result, Iterable) and not isinstance(result, str | bytes | dict | Awaitable)


def _outputs_of(result: object) -> Iterable[object]:
    if result is None:
        return ()
    if isinstance(result, NewRecord):
        return (result,)
    if isinstance(result, list) or _is_listing(result):
        return result
    raise _wrong_output(result, result)


def _wrong_output(result: object, output: object) -> TypeError:
    """Only a list is blamed for its item. Any other result may be iterable by chance, as a model is."""
    if type(result) is list:
        return TypeError(f"the handler has returned a {type(output).__name__} as an output; expected NewRecord")
    return TypeError(f"the handler has returned a {type(result).__name__}; expected a list of NewRecord, or None")


def _wrong_entries(actual: str, count: int) -> ValueError:
    return ValueError(
        f"the handler has returned {actual} for a batch of {records_text(count)}; expected a list with one entry for "
        "each record, which is a NewRecord, a list of them, or None"
    )
