"""Until when a broker may serve. `simulation/` checks that it never does so after it was fenced."""

import math

import pytest

from ottla.server.cluster.control.serving import Moment, Serving
from ottla.server.cluster.limits import Limits


def renewed_at_zero(working_at=-math.inf):
    serving = Serving(Limits.for_lease(10_000))
    serving.note_renewal(5, 0, working_at)
    return serving


@pytest.mark.parametrize(("working_at", "until"), [(-math.inf, 8), (6, 14)])
def test_a_renewal_counts_from_the_last_moment_at_which_it_had_not_committed(working_at, until):
    serving = renewed_at_zero(working_at)
    assert (serving.until, serving.renew_at) == (until, 2)


@pytest.mark.parametrize(("beat", "commits", "until"), [(5, 0, 8), (5, 1, 8), (6, 0, 8), (6, 1, 9)])
def test_a_confirmed_commit_counts_from_the_last_look_that_did_not_show_its_beat(beat, commits, until):
    serving = renewed_at_zero()
    serving.note_look(5, Moment(1, 0), Moment(2, 0))
    assert serving.note_look(beat, Moment(3, 0), Moment(4, commits)) == (until > 8)
    assert serving.until == until


def test_a_late_confirmation_gains_no_time():
    serving = renewed_at_zero()
    for now, beat, commits in [(1, 5, 0), (30, 6, 0), (60, 6, 1)]:
        serving.note_look(beat, Moment(now, commits), Moment(now, commits))
    assert serving.until == 9


def test_the_deadline_never_moves_back():
    serving = renewed_at_zero()
    assert serving.note_look(6, Moment(1, 1), Moment(1, 1))
    assert serving.until == 8
