"""A plan is applied only while it is valid."""

from contextlib import nullcontext

import pytest

from ottla.client import TopicPartition, sync
from ottla.toolkit.manage.offset_reset import PlanOutdated, apply_reset, plan_reset
from ottla.toolkit.manage.positions import START

PARTITION = TopicPartition("t", 0)


@pytest.mark.parametrize(("offset", "holds"), [(0, False), (1, True), (3, True), (4, False)])
def test_a_plan_holds_only_while_its_offset_is_in_the_log(ottla_broker, offset, holds):
    for _ in range(3):
        ottla_broker.produce("t", "v", partition=0)
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", {PARTITION: 2})
        plan = admin.call(lambda it: plan_reset(it, "g", START, [], []))
        admin.delete_records({PARTITION: 1})
        with nullcontext() if holds else pytest.raises(PlanOutdated, match=f"t-0 no longer has the offset {offset}"):
            admin.call(lambda it: apply_reset(it, "g", {PARTITION: offset}, plan.positions))
        assert admin.groups.committed("g")[PARTITION].offset == (offset if holds else 2)
