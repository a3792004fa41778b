"""The table of the highest offsets that an application may commit."""

import pytest

from ottla.client.consumer.commit_limit import NOTHING, CommitFacts, commit_limit
from ottla.model import NO_OFFSET

PROCESSING = CommitFacts(
    event=None,
    is_processing=True,
    is_transforming=False,
    is_abandoned=False,
    is_assigned=True,
    own_record=NO_OFFSET,
    finished=10,
    given_up=20,
    ended_at=30,
)


@pytest.mark.parametrize(
    ("facts", "limit"),
    [
        ({"own_record": 10}, 11),
        ({}, 10),
        ({"event": "revoked"}, 10),
        ({"is_assigned": False}, 20),
        ({"is_assigned": False, "event": "lost"}, 20),
        ({"is_abandoned": True}, 20),
        ({"is_abandoned": True, "is_processing": False}, 20),
        ({"is_abandoned": True, "event": "assigned"}, 20),
        ({"is_processing": False, "event": "revoked"}, 30),
        ({"event": "assigned"}, NO_OFFSET),
        ({"is_processing": False}, NO_OFFSET),
        ({"is_transforming": True, "own_record": 10}, NOTHING),
        ({"is_transforming": True, "is_abandoned": True, "is_processing": False}, NOTHING),
        ({"is_transforming": True, "is_processing": False, "event": "revoked"}, NOTHING),
        ({"is_transforming": True, "is_processing": False, "event": "revoked", "ended_at": NO_OFFSET}, NO_OFFSET),
        ({"is_transforming": True, "event": "assigned"}, NO_OFFSET),
        ({"is_transforming": True, "is_processing": False}, NO_OFFSET),
    ],
    ids=str,
)
def test_the_limit_depends_on_who_commits(facts, limit):
    assert commit_limit(PROCESSING._replace(**facts)) == limit
