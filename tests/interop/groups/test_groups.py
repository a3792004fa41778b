"""Groups of real clients, of one kind and of three: every record is read, no partition by two, commits are kept."""

from collections.abc import Callable, Iterator

import pytest

from tests.interop.brokers import Broker
from tests.interop.groups.generations import read_generations
from tests.interop.groups.members import LIBRARIES, MemberProcess, wait_for_group
from tests.interop.groups.workload import (
    SETTINGS,
    produce,
    values,
    wait_for_commits,
    wait_for_records,
    wait_for_share,
)


@pytest.fixture
def broker(start_broker: Callable[..., Broker]) -> Broker:
    return start_broker(*SETTINGS)


Start = Callable[..., MemberProcess]


@pytest.fixture
def start_member(broker: Broker, topic: str) -> Iterator[Start]:
    """Start members of one group that reads one topic; those that still run are killed in the end."""
    started: list[MemberProcess] = []

    def start(library: str, **said: str) -> MemberProcess:
        member = MemberProcess(library, broker.address, "group", topic, **said)
        started.append(member)
        return member

    yield start
    for member in started:
        member.kill()


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_member_goes_on_where_the_one_before_it_committed(
    library: str, broker: Broker, topic: str, start_member: Start
) -> None:
    wanted = produce(broker, topic, 200)
    first = start_member(library)
    wait_for_records(wanted, first)
    wait_for_commits(200, first)
    first.leave()
    assert sorted(values(first)) == sorted(wanted)

    broker.restart()
    new = produce(broker, topic, 50, start=200)
    second = start_member(library)
    wait_for_records(new, second)

    assert set(values(second)) == new


@pytest.mark.parametrize("library", LIBRARIES)
def test_two_members_share_the_partitions_and_the_rest_takes_over_when_one_leaves(
    library: str, broker: Broker, topic: str, start_member: Start
) -> None:
    wanted = produce(broker, topic, 100)
    one = start_member(library)
    wait_for_share(one)
    two = start_member(library)
    wait_for_share(one, two)
    wanted |= produce(broker, topic, 100, start=100)
    wait_for_records(wanted, one, two)

    one.leave()

    wait_for_share(two)
    wanted |= produce(broker, topic, 100, start=200)
    wait_for_records(wanted, one, two)


def test_three_libraries_share_a_group_through_kills_and_a_restart_of_the_broker(
    broker: Broker, topic: str, start_member: Start
) -> None:
    wanted = produce(broker, topic, 100)
    members = [start_member(library) for library in LIBRARIES]
    wait_for_share(*members)
    wait_for_records(wanted, *members)

    members[0].kill()
    wait_for_share(*members[1:])
    wanted |= produce(broker, topic, 100, start=100)
    wait_for_records(wanted, *members)
    wait_for_commits(200, *members)

    broker.restart()

    wanted |= produce(broker, topic, 100, start=200)
    wait_for_records(wanted, *members)
    wait_for_share(*members[1:])
    wait_for_commits(300, *members)


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_restarted_static_member_causes_no_rebalance(
    library: str, broker: Broker, topic: str, start_member: Start
) -> None:
    wanted = produce(broker, topic, 100)
    goes = start_member(library, instance_id="goes")
    wait_for_share(goes)  # so that it leads the group: a restarted leader is the harder case
    stays = start_member(library, instance_id="stays")
    wait_for_share(stays, goes)
    wait_for_records(wanted, stays, goes)
    generation, _ = read_generations(broker.address, "group")[-1]

    goes.kill()
    back = start_member(library, instance_id="goes")

    wait_for_group(lambda: back.partitions == goes.partitions, [stays, back], "it has its partitions again")
    wanted |= produce(broker, topic, 100, start=100)
    wait_for_records(wanted, stays, goes, back)
    assert read_generations(broker.address, "group")[-1][0] == generation


@pytest.mark.parametrize("assignor", ["cooperative-sticky", "roundrobin"])
def test_classic_groups_work_with_other_client_side_assignors(
    assignor: str, broker: Broker, topic: str, start_member: Start
) -> None:
    wanted = produce(broker, topic, 100)
    members = [start_member("confluent-kafka", assignor=assignor) for _ in range(2)]
    wait_for_share(*members)
    members.append(start_member("confluent-kafka", assignor=assignor))
    wait_for_share(*members)
    members.pop().leave()
    wait_for_share(*members)
    wanted |= produce(broker, topic, 100, start=100)
    wait_for_records(wanted, *members)
