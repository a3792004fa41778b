"""Operations that hang become problems."""

import logging

import pytest

from ottla.common.health.health import Health, ProblemKind
from ottla.common.health.waits import AWAITED_SECONDS, BACKGROUND_SECONDS


def pass_seconds(health, seconds):
    for _ in range(seconds):
        health.waits.tick()
        health.check_waits()


@pytest.mark.parametrize(("is_awaited", "limit"), [(True, AWAITED_SECONDS), (False, BACKGROUND_SECONDS)])
def test_an_overdue_operation_is_a_problem_until_it_ends(is_awaited, limit, caplog):
    caplog.set_level(logging.INFO)
    health = Health()
    with health.waits.begin("an fsync in /data", is_awaited):
        pass_seconds(health, limit)
        assert health.problems() == []
        pass_seconds(health, 5)
        assert [(one.kind, one.is_outage) for one in health.problems()] == [(ProblemKind.HANG, is_awaited)]
    assert health.problems() == []
    message = f"an fsync in /data has not finished in {limit} s"
    assert caplog.messages == [message, f"resolved: {message}"]


def test_the_oldest_operation_of_a_kind_counts_while_younger_ones_finish():
    health = Health()
    health.waits.begin("a read", is_awaited=True)
    for _ in range(AWAITED_SECONDS + 1):
        with health.waits.begin("a read", is_awaited=True):
            pass_seconds(health, 1)
    assert health.outages() == ["a read has not finished in 30 s"]


def test_a_background_operation_does_not_hide_an_outage_of_the_same_kind():
    health = Health()
    for is_awaited in (False, True, False):
        health.waits.begin("an fsync", is_awaited)
    pass_seconds(health, BACKGROUND_SECONDS + 1)
    assert health.outages() == ["an fsync has not finished in 30 s"]


def test_an_operation_that_makes_progress_is_never_overdue():
    health = Health()
    wait = health.waits.begin("a compaction", limit_seconds=10)
    for _ in range(5):
        pass_seconds(health, 10)
        assert health.problems() == []
        wait.note_progress()


def test_an_overdue_operation_is_aborted_once():
    health, aborts = Health(), []
    health.waits.begin("a child", limit_seconds=2, on_overdue=lambda: aborts.append(True))
    pass_seconds(health, 10)
    assert aborts == [True]
