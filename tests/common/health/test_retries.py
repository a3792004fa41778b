"""When failed work is repeated, and what the broker's health shows meanwhile."""

import logging

import pytest

from ottla.common.clock import Timers
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.health.retries import RETRY_SECONDS, Retries, TaskRetries
from ottla.errors import KafkaStorageError
from ottla.testing.clock import ManualClock

LOG = logging.getLogger(__name__)
PROBLEM = Problem(ProblemKind.OPEN, "subject", "cannot be opened")


class Harness:
    def __init__(self):
        self.health, self.clock, self.timers = Health(), ManualClock(), Timers()
        self.retries = Retries(self.health, self.clock, self.timers)
        self.tasks = TaskRetries(ProblemKind.METADATA, self.health, self.timers, self.clock, LOG)
        self.attempts = 0
        self.is_failing = True

    def attempt(self):
        self.attempts += 1
        if self.is_failing:
            raise KafkaStorageError("the disk is full")
        self.health.resolve(PROBLEM.kind, PROBLEM.subject)

    def advance(self, seconds=RETRY_SECONDS):
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())


@pytest.fixture
def harness():
    return Harness()


def test_a_retry_is_repeated_until_it_succeeds(harness):
    harness.retries.report(PROBLEM, LOG, harness.attempt)
    harness.advance()
    assert harness.health.problems() == [PROBLEM]
    harness.is_failing = False
    harness.advance()
    assert (harness.attempts, harness.health.problems(), len(harness.timers)) == (2, [], 0)


def test_further_failures_replace_a_retry_without_postponing_it(harness):
    harness.retries.report(PROBLEM, LOG, pytest.fail)
    harness.advance(RETRY_SECONDS / 2)
    harness.retries.report(PROBLEM, LOG, harness.attempt)
    harness.advance(RETRY_SECONDS / 2)
    assert harness.attempts == 1


def test_a_forgotten_problem_is_not_retried(harness):
    harness.retries.report(PROBLEM, LOG, harness.attempt)
    harness.health.forget(PROBLEM.subject)
    harness.advance()
    assert harness.attempts == 0


def test_retries_run_only_between_start_and_stop(harness):
    retries = Retries(harness.health, harness.clock)
    retries.report(PROBLEM, LOG, harness.attempt)
    harness.advance()
    retries.start(harness.timers)
    harness.advance()
    retries.stop()
    harness.advance()
    assert harness.attempts == 1


def test_a_new_attempt_of_a_task_replaces_the_waiting_one(harness):
    harness.tasks.run("write", harness.attempt)
    assert [one.message for one in harness.health.problems()] == ["cannot write, retrying: the disk is full"]
    harness.is_failing = False
    harness.tasks.run("write", harness.attempt)
    assert (harness.attempts, harness.health.problems(), len(harness.timers)) == (2, [], 0)


def test_a_success_does_not_hide_a_concurrent_failure(harness):
    harness.tasks.schedule("write", OSError("no space"), harness.attempt)
    harness.tasks.resolve("write")
    harness.advance()
    assert harness.attempts == 1 and harness.health.problems()


def test_tasks_end_with_their_owner(harness):
    harness.tasks.run("write", harness.attempt)
    harness.tasks.close()
    assert (harness.health.problems(), len(harness.timers)) == ([], 0)
