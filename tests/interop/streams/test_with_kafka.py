"""A rebalancing streams group moves between Kafka and Ottla, and Kafka's tool manages Ottla's groups."""

import asyncio
from contextlib import ExitStack, closing

import pytest

from ottla.client import sync
from ottla.common.protocol.messages.delete_groups import DeleteGroupsRequest
from tests.interop.crossing.brokers import CrossedKafka, CrossedOttla
from tests.interop.crossing.running import run
from tests.interop.tool_runner import ToolRunner
from tests.support.ports import find_free_port
from tests.support.streams import NO_DELAYS, Member, describe, prepare, settle, subtopology, topology
from tests.support.transactions import retrying

pytestmark = pytest.mark.soak

SETTINGS = ("group.streams.num.standby.replicas=1", *(f"{name}={value}" for name, value in NO_DELAYS.items()))


class Application:
    """Each broker finishes the rebalance that the previous one began, and begins another."""

    def __init__(self, group):
        self.group = group
        self.topology = topology(subtopology("t", stores=[f"{group}-log"]))
        self.members = []
        self.described = None

    async def add_member(self, broker):
        self.members.append(Member(broker, str(len(self.members)), self.topology, group=self.group))
        async with asyncio.timeout(60):
            while (await retrying(self.members[-1].beat)).status:
                await asyncio.sleep(0.05)
        await self.members[0].beat()
        self.described = await describe(broker, self.group)

    async def resume(self, broker):
        found = await retrying(describe, broker, self.group)
        assert (found.group_state, found.members) == ("Reconciling", self.described.members)
        for member in self.members:
            member.connection = broker
        await settle(*self.members)
        found = await describe(broker, self.group)
        assert (found.group_state, found.group_epoch) == ("Stable", self.described.group_epoch)
        assert found.topology == self.described.topology
        assert [one.assignment for one in found.members] == [one.target_assignment for one in self.described.members]
        await self.add_member(broker)


async def create_and_delete(broker, source):
    """Joining with another source would fail if the deleted group had returned."""
    member = Member(broker, "a", topology(subtopology(source)), group="deleted")
    await retrying(member.beat)
    await member.beat(member_epoch=-1)
    assert (await broker.request(DeleteGroupsRequest(groups_names=["deleted"]), 2)).results[0].error_code == 0


def test_groups_move_from_kafka_to_ottla_and_back_without_a_new_epoch(tmp_path):
    applications = []

    async def work(wire_broker):
        if not applications:
            await prepare(wire_broker, t=6)
        for application in applications:
            await application.resume(wire_broker)
        applications.append(Application(f"g{len(applications)}"))
        for _ in range(2):
            await applications[-1].add_member(wire_broker)
        await create_and_delete(wire_broker, applications[-1].group)

    port = find_free_port(2)
    kafka, ottla = CrossedKafka(tmp_path, port, *SETTINGS), CrossedOttla(tmp_path, port, *SETTINGS)
    for broker in kafka, ottla, kafka:
        with ExitStack() as cleanup:
            cleanup.callback(broker.stop)
            broker.start()
            run(broker, work)


def test_kafka_streams_groups_lists_describes_resets_and_deletes(start_broker, tmp_path):
    member = Member(
        None, "a", topology(subtopology("t", stores=["g-KSTREAM-AGGREGATE-STATE-STORE-0000000001-changelog"]))
    )

    async def join(wire_broker):
        member.connection = wire_broker
        await prepare(wire_broker, t=1)
        await wire_broker.append("t", b"1", b"2", b"3")
        await retrying(settle, member)
        assert await member.commit(0) == 0

    async def leave(wire_broker):
        member.connection = wire_broker
        await member.beat(member_epoch=-1)

    broker = start_broker(*SETTINGS)
    with closing(ToolRunner(broker.address, tmp_path / "tools.log")) as tools, sync.Admin(broker.address) as admin:

        def tool(arguments):
            *lines, status = tools.run("kafka-streams-groups", *arguments.split())
            assert status == "exit code 0", lines
            return "\n".join(lines)

        assert tool("--list") == ""
        run(broker, join)
        assert "g Stable" in tool("--list --state")
        assert "g t 0 2" in tool("--describe --group g")
        assert "ACTIVE: 0:[0]" in tool("--describe --group g --members --verbose")
        assert "Stable" in tool("--describe --group g --state")
        run(broker, leave)
        tool("--reset-offsets --group g --input-topic t --to-offset 2 --execute")
        assert [one.offset for one in admin.call(lambda it: it.groups.committed("g")).values()] == [2]
        tool("--delete-offsets --group g --input-topic t")
        assert admin.call(lambda it: it.groups.committed("g")) == {}
        tool("--delete --group g --delete-all-internal-topics")
        assert admin.call(lambda it: it.groups.list_groups()) == []
        assert not any("changelog" in line for line in tools.run("kafka-topics", "--list"))
