"""When failed work is repeated, and what the broker's health shows meanwhile."""

import logging

import pytest

from ottla.clock import Timers
from ottla.errors import KafkaStorageError
from ottla.health import Health, Problem, ProblemKind
from ottla.retries import RETRY_SECONDS, Retries, TaskRetries
from ottla.testing.clock import ManualClock

LOG = logging.getLogger(__name__)
PROBLEM = Problem(ProblemKind.OPEN, "subject", "cannot be opened")


class Bench:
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
def bench():
    return Bench()


def test_a_retry_is_repeated_until_it_succeeds(bench):
    bench.retries.report(PROBLEM, LOG, bench.attempt)
    bench.advance()
    assert bench.health.problems() == [PROBLEM]
    bench.is_failing = False
    bench.advance()
    assert (bench.attempts, bench.health.problems(), len(bench.timers)) == (2, [], 0)


def test_further_failures_replace_a_retry_without_postponing_it(bench):
    bench.retries.report(PROBLEM, LOG, pytest.fail)
    bench.advance(RETRY_SECONDS / 2)
    bench.retries.report(PROBLEM, LOG, bench.attempt)
    bench.advance(RETRY_SECONDS / 2)
    assert bench.attempts == 1


def test_a_forgotten_problem_is_not_retried(bench):
    bench.retries.report(PROBLEM, LOG, bench.attempt)
    bench.health.forget(PROBLEM.subject)
    bench.advance()
    assert bench.attempts == 0


def test_retries_run_only_between_start_and_stop(bench):
    retries = Retries(bench.health, bench.clock)
    retries.report(PROBLEM, LOG, bench.attempt)
    bench.advance()
    retries.start(bench.timers)
    bench.advance()
    retries.stop()
    bench.advance()
    assert bench.attempts == 1


def test_a_new_attempt_of_a_task_replaces_the_waiting_one(bench):
    bench.tasks.run("write", bench.attempt)
    assert [one.message for one in bench.health.problems()] == ["cannot write, retrying: the disk is full"]
    bench.is_failing = False
    bench.tasks.run("write", bench.attempt)
    assert (bench.attempts, bench.health.problems(), len(bench.timers)) == (2, [], 0)


def test_a_success_does_not_hide_a_concurrent_failure(bench):
    bench.tasks.schedule("write", OSError("no space"), bench.attempt)
    bench.tasks.resolve("write")
    bench.advance()
    assert bench.attempts == 1 and bench.health.problems()


def test_tasks_end_with_their_owner(bench):
    bench.tasks.run("write", bench.attempt)
    bench.tasks.close()
    assert (bench.health.problems(), len(bench.timers)) == ([], 0)
