"""What a worker keeps for each pending record, and for each partition that has some. No I/O."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.finished_list import Inheritance
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.router import OutgoingRecord
from ottla.client.runtime.outage import Outage
from ottla.model import TopicPartition
from ottla.records.record import Headers

OVERHEAD_BYTES: Final = 400
"""The approximate size of a pending record's objects, and of each header's, without the data."""


class Intake(NamedTuple):
    """What the records that were read together have in common."""

    deserializers: Deserializers | None
    leader_epoch: int
    read_at: float


def size_of(key: bytes | None, value: bytes | None, headers: Headers) -> int:
    size = OVERHEAD_BYTES + len(key or b"") + len(value or b"")
    for name, header_value in headers:
        size += OVERHEAD_BYTES + len(name) + len(header_value or b"")
    return size


class Job:
    """One record, from being read until all before it are finished too."""

    __slots__ = (
        "attempts",
        "intake",
        "is_blameless",
        "is_dead_letter",
        "is_finished",
        "lane",
        "next",
        "number",
        "outage",
        "output_size",
        "outputs",
        "record",
        "refusal",
        "size",
        "window",
    )

    def __init__(self, window: JobWindow, number: int, record: ConsumerRecord, lane: object, intake: Intake) -> None:
        self.window = window
        self.number = number
        self.record = record
        self.intake = intake
        self.lane = lane
        """None if the record need not wait for any other."""
        self.next: Job | None = None
        """The following record of the lane."""
        self.attempts = 0
        self.outage: Outage | None = None
        """The failed attempts, once one has been followed by a retry."""
        self.is_finished = False
        self.outputs: Sequence[OutgoingRecord] = ()
        """For `transform`, what its transaction writes."""
        self.output_size = 0
        self.is_dead_letter = False
        self.refusal: Exception | None = None
        """Why an output could not be written. The next attempt fails with this instead of running the handler."""
        self.is_blameless = False
        """Whether its error says nothing about it, and so ends the call whatever `on_error` would decide."""
        self.size = size_of(record.key, record.value, record.headers)


class JobWindow:
    """A partition's pending records: its oldest unfinished one, and all that were read after it."""

    def __init__(self, partition: TopicPartition) -> None:
        self.partition = partition
        self.jobs: deque[Job] = deque()
        self.size = self.unfinished = self.output_size = 0
        self.inheritance = Inheritance()
        self.discard_count: int | None = None
        """The partition's count when its last records were added. It changes if the position jumps."""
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
        """The records that would be ready, if the outputs that wait left room for theirs."""
        self.reported_at = -math.inf
        """When a stuck record was last logged."""


def describe(job: Job) -> str:
    return f"offset {job.record.offset} of {job.window.partition}"
