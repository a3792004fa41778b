import asyncio
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.server.broker.groups.assignors import AssignableMember, TopicIdPartition
from ottla.server.broker.groups.share.assignor import assign
from ottla.server.broker.runtime.time_slices import run_to_completion
from tests.support.share import Queue, error_name, on_manual_clock


@pytest.mark.slow
@given(st.lists(st.tuples(st.sets(st.sampled_from("abcdefghijkl"), min_size=1), st.integers(1, 9)), max_size=5))
def test_assignments_are_complete_balanced_and_stable(generations):
    def after(targets):
        return run_to_completion(
            assign({name: AssignableMember(None, {b"t"}, targets.get(name, ())) for name in sorted(names)}, pool)
        )

    targets = {}
    for names, count in generations:
        pool = frozenset(TopicIdPartition(b"t", number) for number in range(count))
        targets = after(targets)
        sizes = sorted(map(len, targets.values()))
        assert max(1, sizes[-1] - 1) <= sizes[0]
        assert Counter(one for target in targets.values() for one in target) == dict.fromkeys(
            pool, -(-len(names) // count)
        )
        assert after(targets) == targets


def test_members_get_only_their_topics():
    x, y = TopicIdPartition(b"x", 0), TopicIdPartition(b"y", 0)
    members = {"a": AssignableMember(None, {b"x"}, {y}), "b": AssignableMember(None, {b"x", b"y"}, set())}
    assert run_to_completion(assign(members, frozenset({x, y, TopicIdPartition(b"z", 0)}))) == {"a": {x}, "b": {x, y}}


@on_manual_clock({"group.share.max.size": "1"})
async def test_silent_members_expire_but_the_group_does_not(broker):
    queue = await Queue.create(broker)
    await queue.join("a")
    assert error_name((await queue.heartbeat("b")).error_code) == "GROUP_MAX_SIZE_REACHED"
    for seconds in (45, 500, 100):
        broker.running.advance(seconds)
        assert (await queue.describe()).group_state == "Empty"
    assert await queue.delete() is None
    assert (await queue.state("READ_SHARE_GROUP_STATE_SUMMARY")).start_offset == -1


@on_manual_clock()
async def test_a_member_is_fenced_unless_it_has_its_current_or_previous_epoch(broker):
    queue, epochs = await Queue.create(broker), []
    await queue.join("a")
    for newcomer in "bcd":
        epochs.append((await queue.heartbeat("a", epochs[-1] if epochs else 0)).member_epoch)
        await queue.join(newcomer)
    oldest, previous, current = epochs
    for epoch in (oldest, current + 100):
        assert error_name((await queue.heartbeat("a", epoch)).error_code) == "FENCED_MEMBER_EPOCH"
    assert (await queue.heartbeat("a", previous)).error_code == 0


@on_manual_clock()
async def test_a_member_that_has_missed_a_response_gets_its_assignment_again(broker):
    queue = await Queue.create(broker)
    await queue.join("a")
    known = (await queue.heartbeat("a")).member_epoch
    await queue.join("b")
    lost = await queue.heartbeat("a", known)
    assert lost.member_epoch > known
    assert (await queue.heartbeat("a", known)).assignment.topic_partitions
    assert (await queue.heartbeat("a", lost.member_epoch)).assignment is None


@on_manual_clock()
async def test_added_partitions_are_read_from_their_beginning(broker):
    queue = await Queue.create(broker, start=None)
    await queue.join("a")
    await queue.join("a")
    await queue.call("CREATE_PARTITIONS", topics=[{"name": "q", "count": 2, "assignments": None}], timeout_ms=5000)
    await queue.add(3, partition=1)
    await queue.join("a", 2)
    assert await (await queue.worker()).fetch(partitions=[1]) == [(0, 2, 1)]


@pytest.mark.slow
@on_manual_clock()
async def test_members_wait_for_a_deletion_and_a_failed_one_can_be_repeated(broker, monkeypatch):
    queue, lost = await Queue.create(broker), asyncio.Queue()
    with monkeypatch.context() as patch:
        patch.setattr(broker.running.broker.peers, "share_state", lambda call, reply: lost.put_nowait(call))
        first = asyncio.create_task(Queue(await broker.connect(), "q", None).delete())
        await lost.get()
    second = asyncio.create_task(Queue(await broker.connect(), "q", None).delete())
    assert error_name((await queue.heartbeat("a")).error_code) == "COORDINATOR_LOAD_IN_PROGRESS"
    broker.running.advance(5)
    assert (await first, await second) == ("COORDINATOR_NOT_AVAILABLE", None)
    assert (await queue.state("READ_SHARE_GROUP_STATE_SUMMARY")).start_offset == -1


@on_manual_clock()
async def test_the_feature_can_be_disabled(broker):
    queue = await Queue.create(broker)
    await queue.call("UPDATE_FEATURES", feature_updates=[{"feature": "share.version", "upgrade_type": 2}])
    assert error_name((await queue.heartbeat("a")).error_code) == "UNSUPPORTED_VERSION"
    assert error_name((await queue.heartbeat("")).error_code) == "UNSUPPORTED_VERSION"
    assert await (await queue.worker()).fetch() == "UNSUPPORTED_VERSION"
