"""`judge_failure` for every combination of facts: the rules that no verdict may break, then the whole table."""

from itertools import product

import pytest

from ottla import errors
from ottla.client.producer.verdict import (
    MAX_FENCED_ATTEMPTS,
    Cause,
    FailureFacts,
    FailureVerdict,
    cause_of,
    judge_failure,
)

BOTH = (False, True)
ATTEMPTS = (1, MAX_FENCED_ATTEMPTS, MAX_FENCED_ATTEMPTS + 1)
ALL_FACTS = [FailureFacts(*values) for values in product(Cause, BOTH, ATTEMPTS, *[BOTH] * 5)]
RENEWING = {FailureVerdict.RETRY_IN_NEW_EPOCH, FailureVerdict.FAIL_AND_RENEW_EPOCH}
FAILING = {FailureVerdict.FAIL, FailureVerdict.FAIL_AND_RENEW_EPOCH}
FIRST_OUT_OF_ORDER = {"cause": Cause.OUT_OF_ORDER, "is_numbered": True, "follows_incomplete": False}

IDEMPOTENT_TABLE = [
    ({"cause": Cause.TRANSIENT}, FailureVerdict.RETRY),
    ({"cause": Cause.PERMANENT, "is_numbered": False}, FailureVerdict.FAIL),
    ({"cause": Cause.PERMANENT, "is_numbered": True, "are_others_numbered": True}, FailureVerdict.FAIL),
    (
        {"cause": Cause.PERMANENT, "is_numbered": True, "are_others_numbered": False},
        FailureVerdict.FAIL_AND_RENEW_EPOCH,
    ),
    ({"cause": Cause.UNKNOWN_PRODUCER}, FailureVerdict.RETRY_IN_NEW_EPOCH),
    ({"cause": Cause.FENCED, "attempts": 1}, FailureVerdict.RETRY_IN_NEW_EPOCH),
    ({"cause": Cause.FENCED, "attempts": 3}, FailureVerdict.RETRY_IN_NEW_EPOCH),
    ({"cause": Cause.FENCED, "attempts": 4}, FailureVerdict.FAIL_AND_RENEW_EPOCH),
    ({"cause": Cause.OUT_OF_ORDER, "is_numbered": False}, FailureVerdict.FAIL),
    ({"cause": Cause.OUT_OF_ORDER, "is_numbered": True, "follows_incomplete": True}, FailureVerdict.RETRY),
    (FIRST_OUT_OF_ORDER | {"is_in_doubt": False}, FailureVerdict.RETRY_IN_NEW_EPOCH),
    (FIRST_OUT_OF_ORDER | {"is_in_doubt": True, "has_last_number": True}, FailureVerdict.RETRY_IN_NEW_EPOCH),
    (
        FIRST_OUT_OF_ORDER | {"is_in_doubt": True, "has_last_number": False, "are_others_numbered": True},
        FailureVerdict.AWAIT_LATER_BATCH,
    ),
    (
        FIRST_OUT_OF_ORDER | {"is_in_doubt": True, "has_last_number": False, "are_others_numbered": False},
        FailureVerdict.FAIL_AND_RENEW_EPOCH,
    ),
]
"""No two rows overlap, so unlike in `judge_failure` their order has no meaning."""


def matches(facts, wanted):
    return facts._replace(**wanted) == facts


def verdicts(**wanted):
    return {judge_failure(facts) for facts in ALL_FACTS if matches(facts, wanted)}


def test_a_transactional_producer_never_chooses_an_epoch_or_guesses_an_outcome():
    assert verdicts(is_transactional=True) == {FailureVerdict.RETRY, FailureVerdict.FAIL}


def test_a_batch_that_cannot_succeed_is_not_kept():
    assert verdicts(cause=Cause.PERMANENT) == FAILING


def test_giving_up_a_batch_does_not_renumber_others_that_may_be_written():
    assert not verdicts(cause=Cause.PERMANENT, are_others_numbered=True) & RENEWING


def test_a_batch_that_the_broker_may_have_forgotten_is_not_renumbered():
    assert FailureVerdict.RETRY_IN_NEW_EPOCH not in verdicts(
        cause=Cause.OUT_OF_ORDER, is_in_doubt=True, has_last_number=False
    )


def test_no_batch_awaits_a_later_one_that_will_not_be_sent():
    assert FailureVerdict.AWAIT_LATER_BATCH not in verdicts(are_others_numbered=False) | verdicts(has_last_number=True)


def test_every_combination_has_the_verdict_of_exactly_one_row():
    for facts in ALL_FACTS:
        as_idempotent = facts._replace(is_transactional=False)
        (expected,) = [verdict for wanted, verdict in IDEMPOTENT_TABLE if matches(as_idempotent, wanted)]
        if facts.is_transactional and expected is not FailureVerdict.RETRY:
            expected = FailureVerdict.FAIL
        assert judge_failure(facts) is expected, facts


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (errors.NetworkException, Cause.TRANSIENT),
        (errors.NotLeaderOrFollower, Cause.TRANSIENT),
        (errors.UnknownTopicId, Cause.TRANSIENT),
        (errors.TopicAuthorizationFailed, Cause.PERMANENT),
        (errors.ProducerFenced, Cause.PERMANENT),
        (errors.OutOfOrderSequenceNumber, Cause.OUT_OF_ORDER),
        (errors.UnknownProducerId, Cause.UNKNOWN_PRODUCER),
        (errors.InvalidProducerEpoch, Cause.FENCED),
    ],
)
def test_errors_are_classified(error, cause):
    assert cause_of(error("text")) is cause
