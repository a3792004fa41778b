"""What a promotion does if the source, a leader or another command acts between its steps."""

import asyncio
import json
from contextlib import aclosing

import pytest

from ottla.client.admin import Admin
from ottla.errors import InvalidUpdateVersion, NotLeaderOrFollower
from ottla.model import IsolationLevel
from ottla.toolkit.mirror import comparison, groups, promotion
from ottla.toolkit.mirror.model import Messages, Selection
from ottla.toolkit.mirror.promotion import Promotion
from ottla.toolkit.mirror.side import Side
from tests.toolkit.mirror.harness import ORDERS, append, commit, committed, settings, transact, trim, values


def before(monkeypatch, step, action):
    original = getattr(Promotion, step)

    async def after_the_action(*arguments):
        action()
        return await original(*arguments)

    monkeypatch.setattr(Promotion, step, after_the_action)


def is_mirror(pair):
    return "ottla.mirror" in settings(pair.target)


def test_an_offset_that_is_committed_after_the_check_is_copied(orders, monkeypatch):
    commit(orders.source, "billing", 1)
    orders.copy()
    before(monkeypatch, "_refuse_copies", lambda: commit(orders.source, "billing", 3))
    assert orders.promote().err == "groups whose offsets were copied: 1 (billing)\n"
    assert committed(orders.target, "billing").offset == 3


@pytest.mark.slow
@pytest.mark.parametrize("request_name", ["ListGroups", "OffsetFetch"])
def test_the_mirrors_stay_read_only_if_the_final_offsets_cannot_be_copied(orders, monkeypatch, request_name):
    commit(orders.source, "billing", 1)
    orders.copy()
    faults = orders.source.faults
    before(monkeypatch, "_refuse_copies", lambda: faults.error(request_name, "UNKNOWN_SERVER_ERROR", times=None))
    result = orders.try_to_promote()
    assert (result.code, is_mirror(orders)) == (1, True)
    assert "were not copied" in result.err


def test_a_source_whose_end_is_unknown_after_the_check_is_reported(orders, monkeypatch):
    orders.copy()
    faults = orders.source.faults
    before(monkeypatch, "_refuse_copies", lambda: faults.error("ListOffsets", "UNKNOWN_SERVER_ERROR", times=None))
    result = orders.try_to_promote()
    assert result.code == 1
    assert "orders-0: its last records on the source were not checked" in result.err


def test_a_failed_lookup_of_open_transactions_does_not_count_as_none(orders, monkeypatch):
    orders.copy()
    list_offsets = Admin.list_offsets

    async def fail_stable_offsets(admin, times, *arguments, **options):
        if IsolationLevel.READ_COMMITTED in arguments:
            return dict.fromkeys(times, NotLeaderOrFollower())
        return await list_offsets(admin, times, *arguments, **options)

    monkeypatch.setattr(Admin, "list_offsets", fail_stable_offsets)
    result = orders.try_to_promote()
    assert (result.code, is_mirror(orders)) == (1, True)
    assert "orders-0: the copy cannot be checked" in result.err


def test_every_open_transaction_is_aborted_from_the_first_offset_on(pair):
    pair.source.create_topic("orders", 1)
    transact(pair.source, 7, b"open")
    transact(pair.source, 8, b"committed", commit=True)
    transact(pair.source, 9, b"open too")
    pair.copy()
    aborted = json.loads(pair.promote("--force", "--json").out)["aborted_transactions"]
    assert sorted((one["producer_id"], one["start_offset"]) for one in aborted) == [(7, 0), (9, 3)]
    append(pair.target, b"new")
    assert values(pair.target) == [b"committed", b"new"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "lagging",
    [{"is_copying": True}, {"log_end": 4}, NotLeaderOrFollower()],
    ids=["still accepts copies", "still writes a copy", "unknown"],
)
def test_the_final_offsets_wait_until_each_leader_has_stopped_copying(orders, monkeypatch, lagging):
    orders.copy()
    describe, delays, left_at_finish = Side.describe, [], []

    async def describe_late(side, partitions, *arguments):
        states = await describe(side, partitions, *arguments)
        if delays:
            delays.pop()
            if isinstance(lagging, Exception):
                return {ORDERS: lagging}
            for name, value in lagging.items():
                setattr(states[ORDERS], name, value)
        return states

    monkeypatch.setattr(Side, "describe", describe_late)
    before(monkeypatch, "_refuse_copies", lambda: delays.extend(range(2)))
    before(monkeypatch, "_finish_with_source", lambda: left_at_finish.append(len(delays)))
    orders.promote()
    assert left_at_finish == [0]


def test_a_leader_that_never_stops_copying_leaves_the_mirrors_read_only(orders, monkeypatch):
    orders.copy()
    wait_for_leaders = Promotion._wait_for_leaders

    async def wait_in_vain(running, partitions, _):
        monkeypatch.setattr(running._target.cluster, "deadline", lambda: 0)
        await wait_for_leaders(running, partitions, lambda _: False)

    monkeypatch.setattr(Promotion, "_wait_for_leaders", wait_in_vain)
    result = orders.try_to_promote()
    assert result.code != 0
    assert "the target does not confirm orders-0; run the command again" in result.err
    assert is_mirror(orders)


def test_a_leader_that_moves_during_the_check_does_not_fail_the_promotion(orders, monkeypatch):
    orders.copy()
    find_resume_points, failures = comparison.find_resume_points, [NotLeaderOrFollower()] * 2

    async def find_after_failures(source, target, pairs, **options):
        if failures:
            return {ORDERS: failures.pop()}
        return await find_resume_points(source, target, pairs, **options)

    monkeypatch.setattr(comparison, "RETRY_SECONDS", 0)
    monkeypatch.setattr(comparison, "find_resume_points", find_after_failures)
    orders.promote()
    assert not failures


@pytest.mark.slow
@pytest.mark.parametrize(("conflicts", "is_promoted"), [(2, True), (3, False)])
def test_a_mark_that_a_copier_changes_first_is_tried_again_but_not_forever(orders, monkeypatch, conflicts, is_promoted):
    orders.copy()
    change_mirrors, errors = Side.change_mirrors, [InvalidUpdateVersion()] * conflicts

    async def change_after_conflicts(side, changes):
        if errors:
            raise errors.pop()
        await change_mirrors(side, changes)

    monkeypatch.setattr(promotion, "CHECK_ATTEMPTS", 3)
    monkeypatch.setattr(Side, "change_mirrors", change_after_conflicts)
    result = orders.try_to_promote()
    assert (result.code == 0, is_mirror(orders)) == (is_promoted, not is_promoted)


@pytest.mark.slow
@pytest.mark.parametrize(("words", "waits"), [((), 1), (("--force",), 0)])
def test_the_source_must_stay_quiet_for_a_while_unless_it_is_forced(orders, monkeypatch, words, waits):
    orders.copy()
    sleep, quiet_periods = promotion.asyncio.sleep, []

    async def note_quiet_period(seconds):
        if seconds == 1234:
            quiet_periods.append(seconds)
        else:
            await sleep(seconds)

    monkeypatch.setattr(promotion.asyncio, "sleep", note_quiet_period)
    orders.promote("--quiet-seconds", "1234", *words)
    assert len(quiet_periods) == waits


def replace_the_last_record(orders):
    snapshot = orders.source.snapshot()
    orders.source.produce("orders", "d")
    orders.copy()
    orders.restore_source(snapshot)
    orders.source.produce("orders", "x")
    commit(orders.source, "billing", 4)


def promote_halfway(orders, monkeypatch, *words):
    async def fail(*_):
        raise NotLeaderOrFollower

    with monkeypatch.context() as patch:
        patch.setattr(Promotion, "_remove_marks", fail)
        assert orders.try_to_promote("--force", *words).code == 1


def test_a_forced_promotion_copies_no_offsets_into_a_log_with_other_records(orders):
    replace_the_last_record(orders)
    assert "the source has lost or replaced records" in orders.promote("--force").err
    assert committed(orders.target, "billing") is None


def test_a_repeated_promotion_remembers_a_divergence_whose_records_the_source_has_deleted(orders, monkeypatch):
    replace_the_last_record(orders)
    promote_halfway(orders, monkeypatch)
    trim(orders.source, 4)
    result = orders.try_to_promote()
    assert (result.code, is_mirror(orders), committed(orders.target, "billing")) == (1, False, None)
    assert "orders-0: no group offsets are copied" in result.err


def test_a_repeated_promotion_compares_a_source_that_the_first_could_not_reach(orders, monkeypatch):
    transact(orders.source, 7, b"open")
    replace_the_last_record(orders)
    orders.source.stop()
    promote_halfway(orders, monkeypatch, "--source-property", "default.api.timeout.ms=1")
    orders.source.restart()
    assert "orders-0: no group offsets are copied" in orders.promote("--force").err
    assert committed(orders.target, "billing") is None


def test_a_repeated_promotion_does_not_take_its_abort_markers_for_a_divergence(orders, monkeypatch):
    transact(orders.source, 7, b"open")
    transact(orders.source, 8, b"open too")
    orders.copy()
    promote_halfway(orders, monkeypatch)
    commit(orders.source, "billing", 3)
    orders.promote()
    assert committed(orders.target, "billing").offset == 3


def test_a_repeated_promotion_needs_force_if_it_cannot_compare_the_copy(orders, monkeypatch):
    orders.copy()
    promote_halfway(orders, monkeypatch)
    monkeypatch.setattr(promotion, "CHECK_ATTEMPTS", 1)
    orders.source.faults.error("Fetch", "UNKNOWN_SERVER_ERROR", times=None)
    result = orders.try_to_promote()
    assert (result.code, is_mirror(orders)) == (1, True)
    assert "orders-0: the copy cannot be checked" in result.err


def test_a_promotion_copies_the_latest_settings(orders):
    orders.copy()
    changed = orders.ottla("configs", "set", "topic", "orders", "retention.ms=-1", "-b", orders.source.address)
    assert changed.code == 0
    orders.promote()
    assert settings(orders.target)["retention.ms"] == "-1"


def test_the_source_must_be_quiet_from_before_the_comparison(orders, monkeypatch):
    """The copy is then refused before the long search for lost records."""

    async def one_short(*arguments):
        return {key: end - 1 for key, end in (await source_ends(*arguments)).items()}

    orders.copy()
    source_ends = promotion.source_ends
    monkeypatch.setattr(promotion, "source_ends", one_short)
    assert "producers still write to the source" in orders.try_to_promote().err


def test_the_final_offsets_are_stable(orders, monkeypatch):
    """The offsets of a transaction that is being committed would otherwise be left behind."""

    async def with_a_pending_commit(link, partitions, *, require_stable):
        if require_stable:
            await asyncio.to_thread(commit, orders.source, "billing", 3)
        return await fetch_committed(link, partitions, require_stable=require_stable)

    commit(orders.source, "billing", 1)
    orders.copy()
    fetch_committed = groups.fetch_committed
    monkeypatch.setattr(groups, "fetch_committed", with_a_pending_commit)
    orders.promote()
    assert committed(orders.target, "billing").offset == 3


def test_a_pass_that_ends_after_the_promotion_commits_no_offset(orders):
    async def finish_a_pass():
        async with aclosing(Side(orders.source.address)) as source, aclosing(Side(orders.target.address)) as target:
            partitions = {ORDERS: (await target.refresh())["orders"].topic_id}
            await groups.GroupCopier(source, target, Selection(), Messages(print, print)).copy(partitions)

    commit(orders.source, "billing", 1)
    orders.copy()
    orders.promote()
    commit(orders.target, "billing", 3)
    asyncio.run(finish_a_pass())
    assert committed(orders.target, "billing").offset == 3
