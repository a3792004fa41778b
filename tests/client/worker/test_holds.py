"""When a queue's worker goes on without the letter or the receipt of a last delivery."""

import math
from types import SimpleNamespace

import pytest

from ottla.client.worker.jobs import Ending
from ottla.client.worker.letters.writer import StoredLetter
from ottla.client.worker.queue.holds import Delivery, Holds
from ottla.errors import (
    ClusterAuthorizationFailed,
    MessageTooLarge,
    OutOfSpace,
    RequestTimedOut,
    TopicAuthorizationFailed,
    UnknownTopicId,
    UnknownTopicOrPartition,
)

PATIENCE = 60
MISSING_OR_FORBIDDEN = [UnknownTopicOrPartition, UnknownTopicId, TopicAuthorizationFailed, ClusterAuthorizationFailed]


def delivery(error=None, *, count=5, is_known_last=True):
    lock = SimpleNamespace(record=SimpleNamespace(delivery_count=count))
    return Delivery(lock, is_known_last, error=error and error("refused"))


def seconds_held(holds, held):
    """Begin a hold for a letter, and return when it ends."""
    holds.begin_for_letter(held, 0)
    for now in range(5 * PATIENCE):
        if holds.review(now).unprotected == [held]:
            assert holds.is_empty
            return now
    holds.end(held)
    return math.inf


@pytest.mark.parametrize(
    ("count", "is_known_last"), [(2, True), (5, True), (9, True), (5, False), (6, False), (25, False)]
)
@pytest.mark.parametrize(
    ("error", "seconds"),
    [
        *((error, 0) for error in MISSING_OR_FORBIDDEN),
        *((error, math.inf) for error in (None, RequestTimedOut, OutOfSpace)),
        (MessageTooLarge, PATIENCE),
    ],
)
def test_the_topics_error_decides_how_long_a_last_delivery_holds_the_jobs(error, seconds, count, is_known_last):
    assert seconds_held(Holds(PATIENCE), delivery(error, count=count, is_known_last=is_known_last)) == seconds


@pytest.mark.parametrize("count", [2, 4])
@pytest.mark.parametrize(("error", "seconds"), [(None, PATIENCE), (OutOfSpace, PATIENCE), (UnknownTopicId, 0)])
def test_an_early_delivery_under_an_unknown_limit_holds_the_jobs_at_most_for_the_patience(error, seconds, count):
    assert seconds_held(Holds(PATIENCE), delivery(error, count=count, is_known_last=False)) == seconds


def test_a_broken_topic_gets_no_patience_until_it_has_worked_again():
    holds = Holds(PATIENCE)
    errors = [MessageTooLarge, MessageTooLarge, OutOfSpace]
    assert [seconds_held(holds, delivery(error)) for error in errors] == [PATIENCE, 0, math.inf]
    holds.note_topic_works()
    assert seconds_held(holds, delivery(MessageTooLarge)) == PATIENCE


def test_a_hold_without_an_end_is_reported_after_each_patience():
    holds = Holds(PATIENCE)
    holds.begin_for_letter(delivery(), 0)
    assert [now for now in range(3 * PATIENCE) if holds.review(now).overdue] == [PATIENCE, 2 * PATIENCE]


@pytest.mark.parametrize("error", [None, OutOfSpace, TopicAuthorizationFailed])
def test_a_receipt_holds_the_jobs_for_a_second_and_is_not_reported(error):
    holds, held = Holds(PATIENCE), delivery(error)
    held.letter, held.ending = StoredLetter(b"id", 0), Ending.SUCCEEDED
    holds.begin_for_receipt(held, 10)
    assert (holds.review(10.9), holds.is_empty) == (([], []), False)
    assert (holds.review(11), holds.is_empty) == (([], []), True)


def test_the_jobs_wait_until_the_last_hold_has_ended():
    holds, first, second = Holds(PATIENCE), delivery(), delivery()
    for held in (first, second):
        holds.begin_for_letter(held, 0)
    holds.end(first)
    assert not holds.is_empty
    holds.end(second)
    assert holds.is_empty
