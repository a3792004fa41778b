"""What becomes of a journal's entry, for every combination of facts. Unlike the code's cases, the rows are disjoint."""

from itertools import product

from ottla.server.storage.journal.verdict import Age, EntryFacts, Found, Topic, judge_entry
from tests.support.decision_tables import look_up

ALL_FACTS = [EntryFacts(*values) for values in product(Age, Found, Topic, *[(False, True)] * 3)]

VERDICTS = """
    age        found                     topic                is_served  is_last_segment  continues_log  result
    FRESH      INTACT|DAMAGED            *                    *          *                *              RESTORE
    FRESH      OCCUPIED                  DELETED              False      *                *              DROP
    FRESH      OCCUPIED                  DELETED              True       *                *              KEEP
    FRESH      OCCUPIED                  MAY_EXIST|FORGOTTEN  *          *                *              KEEP
    FRESH      REMOVED                   *                    *          *                *              DROP
    FRESH      MISSING                   DELETED              *          *                *              DROP
    FRESH      MISSING                   MAY_EXIST            *          *                *              WAIT
    FRESH      MISSING                   FORGOTTEN            *          *                *              KEEP
    STALE      INTACT|REMOVED            *                    *          *                *              DROP
    STALE      DAMAGED|OCCUPIED          *                    *          *                *              KEEP
    STALE      MISSING                   DELETED              *          *                *              DROP
    STALE      MISSING                   MAY_EXIST|FORGOTTEN  *          *                *              KEEP
    SET_ASIDE  INTACT                    *                    *          *                *              RESTORE
    SET_ASIDE  DAMAGED                   *                    *          True             True           RESTORE
    SET_ASIDE  DAMAGED                   *                    *          False            True           KEEP
    SET_ASIDE  DAMAGED                   *                    *          *                False          KEEP
    SET_ASIDE  OCCUPIED|REMOVED|MISSING  *                    *          *                *              KEEP
    WAITING    INTACT                    *                    *          *                *              RESTORE
    WAITING    DAMAGED                   *                    *          *                True           RESTORE
    WAITING    DAMAGED                   *                    *          *                False          WAIT
    WAITING    OCCUPIED|REMOVED|MISSING  *                    *          *                *              WAIT
"""


def test_every_combination_of_facts_has_its_verdict():
    assert {facts: judge_entry(facts).name for facts in ALL_FACTS} == {
        facts: look_up(VERDICTS, facts) for facts in ALL_FACTS
    }
