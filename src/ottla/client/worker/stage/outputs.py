"""Serializes what the handler of a stage has returned, and leaves the outputs with their records. No I/O.

The result for one record is a `NewRecord`, an iterable of them, or None. A batch's result has one such *entry* for each
of its records. A result is handled in two passes:

1. All outputs are collected without waiting, because a handler that is a generator may yield while it holds a lock.
   It may also reuse one object for all its outputs, so each is serialized or copied before the generator goes on.
2. For each output whose topic or schema is not known yet, `OutputSteps.keep` yields a `Preparation`. Its caller looks
   them up, on the loop or from a thread, and then resumes it.
"""

from collections.abc import Awaitable, Iterable, Iterator
from copy import deepcopy
from types import GeneratorType
from typing import Any, TypeGuard, cast

from ottla.client.producer.new_record import NewRecord
from ottla.client.producer.output_serializer import Output, OutputSerializer
from ottla.client.runtime.logs import records_text
from ottla.client.worker.jobs import Batch, Job, Work
from ottla.client.worker.letters.outside_failures import mark_as_of_output
from ottla.client.worker.options import Receipts
from ottla.client.worker.retries import RetryRequested, checking_return, raise_if_retry


class Preparation:
    """An output whose topic or serializers are not at hand. The caller sets `error` if it cannot get them."""

    def __init__(self, job: Job, output: NewRecord, serialized: Output | None) -> None:
        self.job = job
        self.output = output
        self.serialized = serialized
        self.error: Exception | None = None


class OutputSteps:
    """Serializes the results of one handler. In a replay, `receipts` adds a letter's receipts to its outputs."""

    def __init__(self, serializer: OutputSerializer, receipts: Receipts | None) -> None:
        self._serializer = serializer
        self._receipts = receipts

    def keep(self, work: Work, result: object) -> Iterator[Preparation]:
        """Serialize a handler's result into the `outputs` of its jobs. If this raises, the jobs have no outputs."""
        if isinstance(work, Job):
            waiting: list[Preparation] = []
            taken = self._take_all(work, result, waiting, is_lazy=False)
            for preparation in waiting:
                yield from self._complete(preparation)
            work.outputs = _serialized(taken)
        else:
            yield from self._keep_entries(work, result)

    def _keep_entries(self, batch: Batch, result: object) -> Iterator[Preparation]:
        """Give each record of a batch the outputs of its entry in `result`.

        The error of one entry becomes the `refusal` of its record, so that the other records need no further call.
        """
        jobs = batch.handled
        if isinstance(result, NewRecord) or not _is_listing(result):
            raise_if_retry(result)
            raise _wrong_entries("None" if result is None else f"a {type(result).__name__}", len(jobs))
        entries: list[list[Output | Preparation]] = []
        waiting: list[Preparation] = []
        refusals: dict[Job, Exception] = {}
        for entry in _items_of(result):
            if len(entries) == len(jobs):
                raise _wrong_entries(f"more than {len(jobs)} entries", len(jobs))
            job = jobs[len(entries)]
            try:
                entries.append(self._take_all(job, entry, waiting, is_lazy=_is_lazy(result)))
            except RetryRequested:
                raise
            except Exception as error:
                refusals[job] = error
                entries.append([])
        if len(entries) < len(jobs):
            raise _wrong_entries(f"{len(entries)} entries", len(jobs))
        if batch.is_list_changed:  # checked last, because a generator has only now run
            raise ValueError(
                "the handler has changed its list of records, so its entries cannot be matched with them; "
                "work on a copy, and return the entries in the order of the original list"
            )
        for preparation in waiting:
            try:
                if preparation.job not in refusals:
                    yield from self._complete(preparation)
            except Exception as error:
                if preparation.job.is_blameless:
                    raise
                refusals[preparation.job] = error
        for index, job in enumerate(jobs):
            job.refusal = refusals.get(job)
            job.outputs = _serialized(entries[index]) if job.refusal is None else ()

    def _take_all(
        self, job: Job, result: object, waiting: list[Preparation], *, is_lazy: bool
    ) -> list[Output | Preparation]:
        """Run the first pass for one record, and return its outputs in order.

        A `Preparation` stands in for each output that needs a lookup, and is also appended to `waiting`. `is_lazy` says
        that a generator has yielded `result`, and may still change it.

        After a bad output, a generator still runs to its end. If it raises, that error says more about the record.
        """
        taken: list[Output | Preparation] = []
        failure: Exception | None = None
        for output in _outputs_of(result):
            if failure is not None:
                continue
            try:
                if not isinstance(output, NewRecord):
                    raise_if_retry(output)
                    failure = _wrong_output(result, output)
                elif self._serializer.is_prepared(output):
                    taken.append(self._serialize(output))
                else:
                    waiting.append(self._postpone(job, output, is_lazy=is_lazy or _is_lazy(result)))
                    taken.append(waiting[-1])
            except Exception as error:
                failure = error
        if failure is not None:
            raise failure
        if self._receipts is not None:
            taken.extend([self._serializer.raw(receipt) for receipt in self._receipts.receipts_of(job.record)])
        return taken

    def _postpone(self, job: Job, output: NewRecord, *, is_lazy: bool) -> Preparation:
        """Return the preparation of an output that needs a lookup.

        If only its topic is unknown, it is serialized now. Otherwise its key and value wait for the schema, and are
        copied if `is_lazy` says that a generator may still change them.
        """
        if self._serializer.has_serializers(output):
            return Preparation(job, output, self._serialize(output))
        bare = self._serialize(output._replace(value=None, key=None))  # the headers and the time need no schema
        value, key = (_copy_of(output.value), _copy_of(output.key)) if is_lazy else (output.value, output.key)
        kept = NewRecord(bare.topic, value, key, bare.partition, bare.headers, bare.timestamp_ms)
        return Preparation(job, kept, None)

    def _complete(self, preparation: Preparation) -> Iterator[Preparation]:
        """Yield a preparation if the caller must still look something up for it, and then serialize its output."""
        if not self._serializer.is_prepared(preparation.output):  # an earlier preparation may have sufficed
            yield preparation
            if preparation.error is not None:
                raise preparation.error
        if preparation.serialized is None:
            preparation.serialized = self._serialize(preparation.output)

    def _serialize(self, output: NewRecord) -> Output:
        try:
            return self._serializer.serialize(output)
        except StopIteration as error:  # it would end a compiled generator as if all outputs were kept
            raise mark_as_of_output(RuntimeError("a serializer has raised StopIteration")) from error
        except Exception as error:
            mark_as_of_output(error)
            raise


def _serialized(taken: list[Output | Preparation]) -> tuple[Output, ...]:
    """Return a record's outputs, once its preparations are complete."""
    return tuple(cast(Output, one.serialized) if isinstance(one, Preparation) else one for one in taken)


def _copy_of(field: object) -> Any:
    try:
        return deepcopy(field)
    except Exception:  # a serializer may still take it
        return field


def _is_lazy(result: object) -> bool:
    """Return whether the handler's code may still run while its result is iterated."""
    return not isinstance(result, list) and not isinstance(result, tuple)


def _is_listing(result: object) -> TypeGuard[Iterable[object]]:
    """Return whether a result is a collection of outputs. That is any iterable but text, a dict or an awaitable."""
    return isinstance(result, Iterable) and not isinstance(result, str | bytes | dict | Awaitable)


def _items_of(result: Iterable[object]) -> Iterable[object]:
    return checking_return(result) if isinstance(result, GeneratorType) else result


def _outputs_of(result: object) -> Iterable[object]:
    if result is None:
        return ()
    if isinstance(result, NewRecord):
        return (result,)
    if isinstance(result, list):
        return result
    if _is_listing(result):
        return _items_of(result)
    raise_if_retry(result)
    raise _wrong_output(result, result)


def _wrong_output(result: object, output: object) -> TypeError:
    """Return the error for a wrong result. It names the bad item's type for a list, and otherwise the result's type.

    A Pydantic model is iterable too, and the type of its items would not help the user.
    """
    if type(result) is list:
        return TypeError(f"the handler has returned a {type(output).__name__} as an output; expected NewRecord")
    return TypeError(f"the handler has returned a {type(result).__name__}; expected a list of NewRecord, or None")


def _wrong_entries(actual: str, count: int) -> ValueError:
    return ValueError(
        f"the handler has returned {actual} for a batch of {records_text(count)}; expected a list with one entry for "
        "each record, which is a NewRecord, a list of them, or None"
    )
