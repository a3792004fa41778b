"""A streams group on three brokers."""

from ottla.errors import NotCoordinator
from ottla.model import OFFSETS_TOPIC
from tests.server.cluster.control.harness import clustered
from tests.support.polling import until
from tests.support.streams import NO_DELAYS, Member, describe, prepare, settle
from tests.support.transactions import retrying


@clustered
async def test_internal_topics_are_spread_and_a_rebalance_survives_the_coordinators_crash(nodes):
    async def coordinator():
        return (await until(lambda: [node for node in nodes.running if node.led(OFFSETS_TOPIC)]))[0]

    first, *_ = await nodes.start_all(3, NO_DELAYS)
    await prepare(first.wire, t=6)
    await until(lambda: all(node.broker.find_topic("t") for node in nodes.running))
    old = await coordinator()
    a, b = Member(old.wire, "a"), Member(old.wire, "b")
    await retrying(settle, a)
    assert len(a.active) == 6
    await until(lambda: all(node.broker.find_topic("log") and node.led("log") for node in nodes.running))
    other = next(node for node in nodes.running if node is not old)
    assert (await Member(other.wire, "b").send()).error_code == NotCoordinator.code
    await b.beat()
    await a.beat()

    await nodes.crash(old)
    await nodes.expire(old)
    a.connection = b.connection = (await coordinator()).wire
    await retrying(b.beat)
    assert b.active == set()
    await settle(a, b)
    assert (len(a.active), len(b.active), (await describe(a.connection)).group_state) == (3, 3, "Stable")
