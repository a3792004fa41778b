"""A request that waited behind another one does not run inside the code that completes the earlier one."""

import asyncio

from ottla.testing.clock import ManualClock
from tests.support.group_wire import GROUP_SETTINGS, Member, end_joins, find_coordinator, form_group, state_of
from tests.support.wire import on_broker

REBALANCE_IN_PROGRESS = 27


@on_broker(GROUP_SETTINGS, clock=ManualClock)
async def test_a_join_behind_a_sync_does_not_interrupt_the_rebalance_that_fails_the_sync(broker):
    await find_coordinator(broker)
    leader, follower = [await Member.connect(broker, instance_id=name) for name in "ab"]
    await form_group(broker, leader)
    await follower.begin_join()
    while await state_of(broker.peer) == "Stable":
        pass
    assert await leader.join() == 0
    await end_joins(follower)

    syncing = asyncio.create_task(follower.sync())
    await asyncio.sleep(0)
    restarted_follower = await Member(follower.peer, instance_id="b").begin_join()
    for _ in range(3):  # lets the broker read both requests
        assert await state_of(broker.peer) == "CompletingRebalance"
    restarted_leader = await (await Member.connect(broker, instance_id="a")).begin_join()

    assert (await syncing).error_code == REBALANCE_IN_PROGRESS
    await end_joins(restarted_leader, restarted_follower)
    assert restarted_leader.joined.generation_id == restarted_follower.joined.generation_id == 3
