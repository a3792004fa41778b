"""Decides how long a queue's worker starts no job for the sake of a last delivery. No I/O.

Any job might kill the worker. That does harm at two moments of a last delivery (`last_deliveries.py`). Before the
provisional letter is stored, it would lose the job. Between the job's success and its receipt, it would make a replay
repeat the job. At those moments the delivery causes a *standstill*: the worker neither starts nor fetches a job.

A standstill normally ends within milliseconds, when the write has succeeded or has turned out to be unnecessary. If the
write does not succeed, the first row that fits says when the worker goes on without it:

| The write is of | The topic | The standstill ends | Because |
|---|---|---|---|
| A receipt | | After `RECEIPT_SECONDS` | A missing receipt only repeats a job |
| A letter | Is missing or forbidden | At that error | Waiting does not cure that |
| A letter | Is unreachable or out of space | Never | The job may have killed its earlier workers |
| A letter | Refuses it for another reason | After `api_timeout_ms` | The job must get to run, or a stop would lose it |

The third row has one exception: if the delivery limit is unknown, an early delivery is probably not the last, so its
standstill also ends after `api_timeout_ms`.

Once the worker has gone on without a letter, the topic counts as *broken* until it takes a record again. While it is
broken, a refusal ends a standstill at once. Otherwise each further last delivery would stop the worker as long.
"""

import asyncio
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple, cast

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.share.group_setup import DEFAULT_LIMIT
from ottla.client.share.locks import RecordLock
from ottla.client.worker.jobs import Ending, Job
from ottla.client.worker.letters.outside_failures import is_cluster_outage
from ottla.client.worker.letters.writer import StoredLetter
from ottla.errors import (
    ClusterAuthorizationFailed,
    KafkaError,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
)

RECEIPT_SECONDS: Final = 1.0
MISSING_OR_FORBIDDEN: Final = (
    UnknownTopicOrPartition,
    UnknownTopicId,
    TopicAuthorizationFailed,
    ClusterAuthorizationFailed,  # a user who may write to no topic is refused a producer id
)


@dataclass(eq=False)
class Delivery:
    """A delivery that is its job's last, or may be."""

    lock: RecordLock
    is_known_last: bool = False
    letter: StoredLetter | None = None
    error: KafkaError | None = None
    """Why the letter or the receipt is not stored yet."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    ending: Ending = Ending.UNFINISHED
    """Also `UNFINISHED` while the delivery goes on. Only `ended` tells the two apart."""
    job: Job | None = None
    """Set at the end, if the delivery has reached the schedule."""
    is_given_back: bool = False
    """Whether a stop has left the job's acknowledgement to `LastDeliveries`."""

    @property
    def record(self) -> ConsumerRecord:
        return cast(ConsumerRecord, self.lock.record)

    @property
    def is_probably_last(self) -> bool:
        """Whether the job has reached the delivery limit, or the default limit if the real one is unknown."""
        # Each deployment makes the broker deliver healthy jobs again, so a second delivery is no sign of danger.
        return self.is_known_last or self.lock.record.delivery_count >= DEFAULT_LIMIT

    @property
    def needs_letter(self) -> bool:
        return self.letter is None and self.ending is Ending.UNFINISHED


class _Verdict(Enum):
    WAIT = auto()
    WAIT_AND_REMIND = auto()
    END = auto()
    END_WITHOUT_LETTER = auto()


class Review(NamedTuple):
    """The deliveries of which an operator should hear."""

    overdue: list[Delivery]
    """Their standstills go on, although `api_timeout_ms` has passed once more."""
    unprotected: list[Delivery]
    """Their standstills have ended without a letter."""


class Standstills:
    """The deliveries for which all jobs wait. The caller passes the time, and calls `review` while there are any.

    `patience_seconds` is the client's `api_timeout_ms`.
    """

    def __init__(self, patience_seconds: float) -> None:
        self._patience_seconds = patience_seconds
        self._deadlines: dict[Delivery, float] = {}
        self._is_topic_broken = False

    @property
    def is_empty(self) -> bool:
        """Any thread may read this."""
        return not self._deadlines

    def begin_for_letter(self, delivery: Delivery, now: float) -> None:
        self._deadlines[delivery] = now + self._patience_seconds

    def begin_for_receipt(self, delivery: Delivery, now: float) -> None:
        self._deadlines[delivery] = now + RECEIPT_SECONDS

    def end(self, delivery: Delivery) -> None:
        """End a delivery's standstill, if it has one, because nothing is left to wait for."""
        self._deadlines.pop(delivery, None)

    def note_topic_works(self) -> None:
        self._is_topic_broken = False

    def review(self, now: float) -> Review:
        """End the standstills that the table no longer allows."""
        review = Review([], [])
        for delivery, deadline in list(self._deadlines.items()):
            verdict = self._judge(delivery, is_overdue=now >= deadline)
            if verdict is _Verdict.WAIT_AND_REMIND:
                self.begin_for_letter(delivery, now)
                review.overdue.append(delivery)
            elif verdict is _Verdict.END:
                self.end(delivery)
            elif verdict is _Verdict.END_WITHOUT_LETTER:
                self.end(delivery)
                self._is_topic_broken = True
                review.unprotected.append(delivery)
        return review

    def _judge(self, delivery: Delivery, *, is_overdue: bool) -> _Verdict:
        """Apply the table of the module's description."""
        if not delivery.needs_letter:
            return _Verdict.END if is_overdue else _Verdict.WAIT
        error = delivery.error
        if isinstance(error, MISSING_OR_FORBIDDEN):
            return _Verdict.END_WITHOUT_LETTER
        # The producer retries by itself during an outage, so the first error arrives only after `delivery_timeout_ms`.
        is_outage = error is None or is_cluster_outage(error)
        if is_outage and delivery.is_probably_last:
            return _Verdict.WAIT_AND_REMIND if is_overdue else _Verdict.WAIT
        is_refused_again = error is not None and self._is_topic_broken
        return _Verdict.END_WITHOUT_LETTER if is_overdue or is_refused_again else _Verdict.WAIT
