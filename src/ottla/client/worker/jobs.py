"""What a worker keeps for each pending record, for each batch of them, and for each partition that has some. No I/O."""

import math
import operator
from collections import deque
from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple, cast

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.finished_list import Inheritance
from ottla.client.consumer.records import ConsumerRecord, RecordFields, new_tuple
from ottla.client.producer.output_serializer import Output
from ottla.client.runtime.outage import Outage
from ottla.common.records.record import Headers
from ottla.model import TopicPartition

OFFSET: Final = 2
TIMESTAMP: Final = 3
KEY: Final = 4
VALUE: Final = 5
HEADERS: Final = 6
"""Positions in `RecordFields`."""
OVERHEAD_BYTES: Final = 400
"""The approximate size of a pending record's objects, and of each header's, without the data."""
_NEVER: Final = math.inf


class Ending(Enum):
    """What has become of one delivery of a queue's job."""

    SUCCEEDED = auto()
    """The handler has returned."""
    SKIPPED = auto()
    """The handler has failed, and `on_error` has skipped the job or stored it as a dead letter."""
    UNFINISHED = auto()
    """The job still has to run, as after a stop or a lost lock."""


class Intake(NamedTuple):
    """What the records that were read together have in common."""

    deserializers: Deserializers | None
    leader_epoch: int
    read_at: float
    is_suspect: bool = False
    """Whether these jobs of a queue may have crashed earlier workers. Each then runs in a batch of its own."""


def size_of(key: bytes | None, value: bytes | None, headers: Headers) -> int:
    """Return the approximate bytes of memory that a pending record or an output takes."""
    size = OVERHEAD_BYTES + len(key or b"") + len(value or b"")
    for name, header_value in headers:
        size += OVERHEAD_BYTES + len(name) + len(header_value or b"")
    return size


class Job:
    """One pending record. `schedule.py` has the table of its states."""

    __slots__ = (
        "attempts",
        "batch",
        "counted_failures",
        "fields",
        "give_up_at",
        "intake",
        "is_blameless",
        "is_blocked",
        "is_finished",
        "is_left_out",
        "is_skipped",
        "lane",
        "last_failure",
        "log_letter",
        "next",
        "number",
        "outage",
        "output_size",
        "outputs",
        "refusal",
        "requested_waits",
        "size",
        "window",
    )

    def __init__(self, window: JobWindow, number: int, fields: RecordFields, lane: object, intake: Intake) -> None:
        self.window = window
        self.number = number
        """Counts the records of all partitions, in the order in which they were read."""
        self.fields = fields
        """The raw record. It is a plain tuple until `record` is used, because thousands may be pending."""
        self.intake = intake
        self.lane = lane
        """Records with equal lanes run in order. This is the key, True for a whole partition, or None for no order.

        It is also None once the record has reserved its lane (`JobWindow.reserved_lane`).
        """
        self.next: Job | None = None
        """The following record of the lane."""
        self.is_blocked = False
        """Whether it waits for an earlier record of the lane."""
        self.batch: Batch | None = None
        """The batch in which it runs or will run again. That batch starts it, so it is never ready by itself."""
        self.attempts = 0
        self.counted_failures = 0
        """The attempts that were retried and count toward `max_attempts`."""
        self.requested_waits = 0
        """The attempts in which the handler has returned `Retry`. They do not lengthen the delay after an error."""
        self.give_up_at = _NEVER
        """The loop time at which a run with `until_end` stops retrying a bug or a refused dead letter."""
        self.last_failure: str | None = None
        """The description of the latest error, for a dead letter."""
        self.outage: Outage | None = None
        """The times of the first and the latest failure, or None if no attempt has led to a retry."""
        self.is_finished = False
        self.is_left_out = False
        """Whether it is finished without the handler, as a receipt is, or a queue's job whose lock is lost."""
        self.is_skipped = False
        """Whether it is finished because `on_error` has skipped it."""
        self.outputs: tuple[Output, ...] = ()
        """For `transform`, what its transaction writes."""
        self.output_size = 0
        self.log_letter: Callable[[], None] | None = None
        """Set if the output is a dead letter. It logs the letter, once its transaction has committed."""
        self.refusal: Exception | None = None
        """Why an output could not be written. The next attempt fails with this instead of running the handler."""
        self.is_blameless = False
        """Whether the failure is not this record's fault, so that the worker stops without asking `on_error`."""
        self.size = size_of(fields[KEY], fields[VALUE], fields[HEADERS])

    @property
    def record(self) -> ConsumerRecord:
        """The raw record. In a queue it is a `ShareRecord`, which begins with the same fields."""
        if type(self.fields) is tuple:
            self.fields = new_tuple(ConsumerRecord, self.fields)
        return cast(ConsumerRecord, self.fields)

    @property
    def jobs(self) -> list[Job]:
        """A list of only this job, so that code can treat a single record like a batch."""
        return [self]

    @property
    def is_abandoned(self) -> bool:
        return self.window.is_abandoned


class Batch:
    """The records of one call of a `Batched` handler, in the order in which they were read."""

    __slots__ = ("_lent", "_original", "handled", "jobs", "rest")

    def __init__(self, jobs: list[Job], rest: Batch | None = None) -> None:
        self.jobs = jobs
        self.handled = jobs
        """The jobs whose records the handler has got. The others are finished without it, as receipts are."""
        self.rest = rest
        """After a split, the part that runs when this one has ended."""
        self._original: list[ConsumerRecord] = []
        self._lent = self._original
        for job in jobs:
            job.batch = self

    def lend(self, records: list[ConsumerRecord]) -> list[ConsumerRecord]:
        """Return the list for the handler: a copy, so that `is_list_changed` can compare them."""
        self._original, self._lent = records, records.copy()
        return self._lent

    @property
    def is_list_changed(self) -> bool:
        """Whether the handler has changed its list. It compares identities, since arrays have no plain equality."""
        return len(self._lent) != len(self._original) or any(
            map(operator.is_not, self._lent, self._original, strict=False)
        )

    @property
    def is_abandoned(self) -> bool:
        """Whether any of its records is abandoned."""
        return any(job.window.is_abandoned for job in self.jobs)

    def repeat_in(self, parts: Sequence[list[Job]]) -> None:
        """Chain parts of this batch to run in order after it, without counting its call as an attempt."""
        for part in reversed(parts):
            for job in part:
                job.attempts -= 1
            if part:
                self.rest = Batch(part, self.rest)


type Work = Job | Batch
"""What one call of a handler works on."""


class JobWindow:
    """A partition's pending records: its oldest unfinished one, and all that were read after it.

    A window is first open. Once it is closed, no record starts. Once it is abandoned, no record finishes either.
    """

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.jobs: deque[Job] = deque()
        self.size = self.unfinished = self.output_size = 0
        self.inheritance = Inheritance()
        """The records that the partition's previous owner has finished beyond its committed offset."""
        self.kept: dict[int, Job] = {}
        """For `transform`, the records that were finished before a rebalance and are not read again yet, by offset."""
        self.discard_count: int | None = None
        """The partition's `discard_count` at the last read. Another value shows that the position has jumped since."""
        self.last_before_jump = 0
        """The number of the last record that was read before such a jump."""
        self.lanes: dict[object, Job] = {}
        """The last record of each lane."""
        self.is_open = True
        """False once no further record may start."""
        self.is_abandoned = False
        """True once the handlers that are still running no longer count."""
        self.is_full = False
        """Whether reading waits for room."""
        self.parked: list[Job] | None = None
        """While the application has paused the partition, the records that would be ready."""
        self.deferred: list[Job] = []
        """For `transform`, the records that wait for the memory of uncommitted outputs, or for a reserved lane."""
        self.reserved_lane: object = None
        """For `transform`, the lane of the first record, from the refusal of its output until its commit."""


def describe(work: Work) -> str:
    """Name a record or batch for the log, as in "offset 7 of orders-0"."""
    first, count = work.jobs[0], len(work.jobs)
    place = f"offset {first.record.offset} of {first.window.partition}"
    return place if count == 1 else f"the batch of {count} records that begins with {place}"
