"""A problem dates from the time at which the broker first noticed it."""

import logging

from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.testing.clock import ManualClock

PROBLEM = Problem(ProblemKind.RETENTION, "pass", "first")
LOG = logging.getLogger(__name__)


def test_a_repeated_report_keeps_the_start_time_until_the_problem_is_resolved():
    health = Health(clock := ManualClock())
    start_ms = clock.wall_ms()
    health.report(PROBLEM, LOG)
    clock.advance(5)
    health.report(later := PROBLEM._replace(message="second"), LOG)
    assert health.dated_problems() == [(later, start_ms)]
    health.resolve(PROBLEM.kind, PROBLEM.subject)
    health.report(PROBLEM, LOG)
    assert health.dated_problems() == [(PROBLEM, start_ms + 5_000)]


def test_a_checked_problem_dates_from_the_first_of_the_checks_that_found_it_in_a_row():
    health, found = Health(clock := ManualClock()), [PROBLEM]
    health.add_check(lambda: found)
    start_ms = clock.wall_ms()
    health.run_checks()
    clock.advance(5)
    assert health.dated_problems() == [(PROBLEM, start_ms)]
    found.clear()
    health.run_checks()
    found.append(PROBLEM)
    assert health.dated_problems() == [(PROBLEM, start_ms + 5_000)]
