"""The rules of `crash`, for every combination of facts. Each table's rows are disjoint, unlike the code's cases."""

from itertools import product

import pytest

from ottla.server.storage.log.crash import CrashDamage, LastRun, Remains, Shutdown, TailFacts, TailVerdict, judge_tail
from tests.support.decision_tables import look_up

BOOLEANS = (False, True)
ALL_FACTS = [TailFacts(*values) for values in product(CrashDamage, Remains, *[BOOLEANS] * 4)]
ALL_RUNS = [LastRun(*values) for values in product(Shutdown, *[BOOLEANS] * 4)]

VERDICTS = """
    damage  remains         is_durable  is_followed  has_hole  can_serve_rest    result
    *       SHORT           True        False        *         True              LOST_END
    *       SHORT           True        False        *         False             CORRUPT
    *       NOISE|COMPLETE  True        False        *         *                 CORRUPT
    *       *               True        True         *         *                 CORRUPT
    *       SHORT|NOISE     False       False        *         *                 TORN
    NONE    COMPLETE        False       False        *         *                 CORRUPT
    NONE    *               False       True         *         *                 CORRUPT
    HOLES   COMPLETE        False       False        True      *                 TORN
    HOLES   COMPLETE        False       False        False     *                 CORRUPT
    HOLES   *               False       True         True      *                 TORN
    HOLES   *               False       True         False     *                 CORRUPT
    ANY     COMPLETE        False       False        *         *                 TORN
    ANY     *               False       True         *         *                 TORN
"""
DAMAGE = """
    shutdown                            was_corrupt  had_failed_fsync  is_prechecked  result
    *                                   True         *                 *              NONE
    CLEAN                               False        *                 *              NONE
    KILL                                False        False             False          NONE
    POWER_CUT|POWER_CUT_THEN_KILL       False        False             False          HOLES
    KILL|POWER_CUT|POWER_CUT_THEN_KILL  False        False             True           ANY
    KILL|POWER_CUT|POWER_CUT_THEN_KILL  False        True              *              ANY
    UNKNOWN                             False        *                 *              ANY
"""


def test_every_combination_of_facts_has_its_verdict():
    assert {facts: judge_tail(facts).name for facts in ALL_FACTS} == {
        facts: look_up(VERDICTS, facts) for facts in ALL_FACTS
    }


@pytest.mark.parametrize(
    "evidence",
    [
        {"is_durable": True},
        {"is_followed": True},
        {"has_hole": False},
        {"can_serve_rest": False},
        {"remains": Remains.COMPLETE},
        {"damage": CrashDamage.NONE},
    ],
    ids=lambda evidence: next(iter(evidence)),
)
def test_more_evidence_of_corruption_never_allows_a_silent_truncation(evidence):
    for facts in ALL_FACTS:
        if judge_tail(facts) is not TailVerdict.TORN:
            assert judge_tail(facts._replace(**evidence)) is not TailVerdict.TORN, facts


def test_every_kind_of_last_run_has_its_expected_corruption():
    assert {run: run.damage.name for run in ALL_RUNS} == {run: look_up(DAMAGE, run) for run in ALL_RUNS}


def test_only_a_clean_shutdown_without_known_corruption_avoids_validation():
    trusted = {(run.shutdown, run.was_corrupt) for run in ALL_RUNS if not run.needs_validation}
    assert trusted == {(Shutdown.CLEAN, False)}


def test_a_sync_of_the_volume_does_not_count_for_a_log_with_a_flag_file():
    synced = {(run.is_volume_synced, run.was_corrupt, run.had_failed_fsync) for run in ALL_RUNS if run.is_synced}
    assert synced == {(True, False, False)}


def test_a_failed_fsync_may_be_hidden_only_without_a_reboot_and_without_its_flag_file():
    in_doubt = {(run.shutdown, run.had_failed_fsync) for run in ALL_RUNS if run.may_hide_failed_fsync}
    assert in_doubt == {(Shutdown.CLEAN, False), (Shutdown.KILL, False), (Shutdown.POWER_CUT_THEN_KILL, False)}
