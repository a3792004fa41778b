"""When a queue's worker goes on without the letter or the receipt of a last delivery."""

import math
from types import SimpleNamespace

import pytest

from ottla.client.worker.jobs import Ending
from ottla.client.worker.letters.writer import StoredLetter
from ottla.client.worker.queue.standstills import Delivery, Standstills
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


def standstill_seconds(standstills, last):
    """Begin a standstill for a letter, and return when it ends."""
    standstills.begin_for_letter(last, 0)
    for now in range(5 * PATIENCE):
        if standstills.review(now).unprotected == [last]:
            assert standstills.is_empty
            return now
    standstills.end(last)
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
def test_the_topics_error_decides_how_long_a_last_delivery_stops_the_jobs(error, seconds, count, is_known_last):
    assert (
        standstill_seconds(Standstills(PATIENCE), delivery(error, count=count, is_known_last=is_known_last)) == seconds
    )


@pytest.mark.parametrize("count", [2, 4])
@pytest.mark.parametrize(("error", "seconds"), [(None, PATIENCE), (OutOfSpace, PATIENCE), (UnknownTopicId, 0)])
def test_an_early_delivery_under_an_unknown_limit_stops_the_jobs_at_most_for_the_patience(error, seconds, count):
    assert standstill_seconds(Standstills(PATIENCE), delivery(error, count=count, is_known_last=False)) == seconds


def test_a_broken_topic_gets_no_patience_until_it_has_worked_again():
    standstills = Standstills(PATIENCE)
    errors = [MessageTooLarge, MessageTooLarge, OutOfSpace]
    assert [standstill_seconds(standstills, delivery(error)) for error in errors] == [PATIENCE, 0, math.inf]
    standstills.note_topic_works()
    assert standstill_seconds(standstills, delivery(MessageTooLarge)) == PATIENCE


def test_a_standstill_without_an_end_is_reported_after_each_patience():
    standstills = Standstills(PATIENCE)
    standstills.begin_for_letter(delivery(), 0)
    assert [now for now in range(3 * PATIENCE) if standstills.review(now).overdue] == [PATIENCE, 2 * PATIENCE]


@pytest.mark.parametrize("error", [None, OutOfSpace, TopicAuthorizationFailed])
def test_a_receipt_stops_the_jobs_for_a_second_and_is_not_reported(error):
    standstills, last = Standstills(PATIENCE), delivery(error)
    last.letter, last.ending = StoredLetter(b"id", 0), Ending.SUCCEEDED
    standstills.begin_for_receipt(last, 10)
    assert (standstills.review(10.9), standstills.is_empty) == (([], []), False)
    assert (standstills.review(11), standstills.is_empty) == (([], []), True)


def test_the_jobs_wait_until_the_last_standstill_has_ended():
    standstills, first, second = Standstills(PATIENCE), delivery(), delivery()
    for last in (first, second):
        standstills.begin_for_letter(last, 0)
    standstills.end(first)
    assert not standstills.is_empty
    standstills.end(second)
    assert standstills.is_empty
