"""The handlers of groups, beside the recordings: where errors stand, what waits, and what a stopping server says."""

from pathlib import Path

import pytest

from ottla.common.protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from ottla.common.protocol.messages.delete_groups import DeleteGroupsRequest
from ottla.common.protocol.messages.describe_groups import DescribeGroupsRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.heartbeat import HeartbeatRequest
from ottla.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from ottla.common.protocol.messages.leave_group import LeaveGroupRequest
from ottla.common.protocol.messages.list_groups import ListGroupsRequest
from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from ottla.common.protocol.messages.offset_delete import OffsetDeleteRequest
from ottla.common.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)
from ottla.common.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from ottla.errors import NotCoordinator
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.broker.metadata.delete_topics import TopicReference
from ottla.server.broker.metadata.update_features import FeatureUpdate
from ottla.server.broker.runtime.time_slices import run_to_completion
from ottla.server.dialects.kafka.handlers import (
    consumer_group_describe,
    delete_groups,
    describe_groups,
    find_coordinator,
    heartbeat,
    join_group,
    leave_group,
    list_groups,
    offset_commit,
    offset_delete,
    offset_fetch,
    sync_group,
)
from ottla.server.dialects.kafka.handlers.offset_commit import OFFSETS_PER_STEP
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, DeferredResponse, Settled
from tests.server.dialects.kafka.handlers.harness import HandlerHarness
from tests.support.turns import finish

NOT_COORDINATOR = 16
INVALID_SESSION_TIMEOUT = 26
UNSUPPORTED_VERSION = 35
SAFE_DOWNGRADE = 2
UNKNOWN_TOPIC_ID = 100


@pytest.fixture
def harness(tmp_path: Path) -> HandlerHarness:
    """A broker with a topic of two partitions, where nobody asked for a coordinator yet."""
    harness = HandlerHarness(tmp_path, offsets_topic_num_partitions="3")
    harness.controller.create_topics([TopicSpec("t", 2, 1)])
    return harness


def coordinate(harness: HandlerHarness) -> None:
    harness.request(find_coordinator, FindCoordinatorRequest(key_type=0, coordinator_keys=["g"]), 4)


def joining(**said: str) -> JoinGroupRequest:
    return JoinGroupRequest(
        group_id="g",
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        protocol_type="consumer",
        protocols=[JoinGroupRequestProtocol(name="range", metadata=b"")],
        **said,  # type: ignore[arg-type]
    )


def test_the_first_find_coordinator_creates_the_offsets_topic_and_waits_for_it(harness: HandlerHarness) -> None:
    request = FindCoordinatorRequest(key_type=0, coordinator_keys=["g"])
    responses = []
    harness.broker.time_slices.run(find_coordinator.handle(request, harness.context(4)), responses.append, pytest.fail)
    assert not responses
    harness.store.tickets[-1].settle()
    assert responses[0].coordinators[0].node_id == 1
    assert harness.broker.groups.shards.partition_count
    topic = harness.broker.find_topic("__consumer_offsets")
    assert topic is not None and len(topic.partitions) == 3
    image = harness.broker.image.topic("__consumer_offsets")
    assert image is not None and dict(image.configs) == {
        "compression.type": "producer",
        "cleanup.policy": "compact",
        "segment.bytes": "104857600",
    }
    again = harness.begin(find_coordinator.handle(FindCoordinatorRequest(key_type=0, key="h"), harness.context(0)))
    assert not isinstance(again, DeferredResponse)
    assert (again.error_code, again.node_id, again.host, again.port) == (0, 1, "localhost", 9092)


def test_group_requests_get_not_coordinator_until_the_offsets_topic_exists(harness: HandlerHarness) -> None:
    codes = {
        "join": harness.request(join_group, joining(), 9).error_code,
        "sync": harness.request(sync_group, SyncGroupRequest(group_id="g"), 4).error_code,
        "heartbeat": harness.request(heartbeat, HeartbeatRequest(group_id="g"), 4).error_code,
        "leave": harness.request(leave_group, LeaveGroupRequest(group_id="g"), 5).error_code,
        "describe": harness.request(describe_groups, DescribeGroupsRequest(groups=["g"]), 6).groups[0].error_code,
        "delete": harness.request(delete_groups, DeleteGroupsRequest(groups_names=["g"]), 2).results[0].error_code,
        "offset delete": harness.request(offset_delete, OffsetDeleteRequest(group_id="g"), 0).error_code,
        "commit": harness.request(offset_commit, committing(0), 9).topics[0].partitions[0].error_code,
    }
    assert codes == dict.fromkeys(codes, NOT_COORDINATOR)
    assert harness.request(list_groups, ListGroupsRequest(), 5).groups == []


def test_invalid_session_timeout_takes_precedence_over_not_coordinator(harness: HandlerHarness) -> None:
    request = joining()
    request.session_timeout_ms, request.member_id = 1, "m"
    response = harness.request(join_group, request, 9)
    assert (response.error_code, response.member_id) == (INVALID_SESSION_TIMEOUT, "m")
    request.session_timeout_ms = 10_000
    response = harness.request(join_group, request, 9)
    assert (response.error_code, response.member_id) == (NOT_COORDINATOR, "")


def test_a_rebalancing_group_is_described_with_its_previous_assignments(harness: HandlerHarness) -> None:
    coordinate(harness)
    response = join_group.handle(joining(group_instance_id="i"), harness.context(5))
    harness.advance(3)  # the delay of the first generation is over
    harness.store.tickets[-1].settle()
    assert isinstance(response.response, JoinGroupResponse)
    member_id = response.response.member_id
    assigned = [SyncGroupRequestAssignment(member_id=member_id, assignment=b"all")]
    harness.request(
        sync_group, SyncGroupRequest(group_id="g", generation_id=1, member_id=member_id, assignments=assigned), 4
    )
    join_group.handle(joining(group_instance_id="another"), harness.context(5))

    (group,) = harness.request(describe_groups, DescribeGroupsRequest(groups=["g"]), 6).groups

    assert (group.group_state, group.protocol_data) == ("PreparingRebalance", "")
    shown = {one.group_instance_id: one.member_assignment for one in group.members}
    assert shown == {"i": b"all", "another": b""}


def test_a_cluster_without_consumer_groups_describes_none(harness: HandlerHarness) -> None:
    """Where `group.version` is 0, the response is not that the group is unknown."""
    run_to_completion(
        harness.broker.administration.update_features([FeatureUpdate("group.version", 0, SAFE_DOWNGRADE)])
    )
    request = ConsumerGroupDescribeRequest(group_ids=["g", ""])
    codes = [row.error_code for row in harness.request(consumer_group_describe, request, 1).groups]
    assert codes == [UNSUPPORTED_VERSION, UNSUPPORTED_VERSION]


def committing(*partitions: int, offset: int = 5) -> OffsetCommitRequest:
    rows = [OffsetCommitRequestPartition(partition_index=p, committed_offset=offset) for p in partitions]
    return OffsetCommitRequest(group_id="g", topics=[OffsetCommitRequestTopic(name="t", partitions=rows)])


def test_an_unknown_partition_fails_alone_in_a_commit(harness: HandlerHarness) -> None:
    coordinate(harness)
    rows = harness.request(offset_commit, committing(0, 2, -1, 1), 9).topics[0].partitions
    assert [(row.partition_index, row.error_code) for row in rows] == [(0, 0), (2, 3), (-1, 3), (1, 0)]


def test_a_large_commit_is_split_into_batches_that_fail_separately(harness: HandlerHarness) -> None:
    """What keeps a later batch from being committed is said of its partitions; the earlier ones stand."""
    coordinate(harness)
    request = committing(*([0] * OFFSETS_PER_STEP), *([2] * 10), *([1] * OFFSETS_PER_STEP), offset=7)
    response, yields = finish(offset_commit.handle(request, harness.context(9)))
    assert yields > 2 * OFFSETS_PER_STEP / ITEMS_PER_STEP
    assert codes_of(response) == [0] * OFFSETS_PER_STEP + [3] * 10 + [0] * OFFSETS_PER_STEP

    steps = offset_commit.handle(committing(*([0] * OFFSETS_PER_STEP), *([1] * 5), offset=9), harness.context(9))
    while harness.broker.groups.committed_offsets("g")["t"][0].offset != 9:
        next(steps)
    harness.broker.groups.shards.close()
    response, _ = finish(steps)
    assert codes_of(response) == [0] * OFFSETS_PER_STEP + [NotCoordinator.code] * 5


def codes_of(reply: Settled) -> list[int]:
    response = reply.response if isinstance(reply, DeferredResponse) else reply
    assert isinstance(response, OffsetCommitResponse)
    return [row.error_code for row in response.topics[0].partitions]


def test_a_topic_is_known_by_its_id_from_version_10_on(harness: HandlerHarness) -> None:
    coordinate(harness)
    topic = harness.broker.find_topic("t")
    assert topic is not None
    request = committing(0)
    for topic_id, code in ((topic.topic_id, 0), (b"another topic id", UNKNOWN_TOPIC_ID)):
        request.topics[0].topic_id = topic_id
        (row,) = harness.request(offset_commit, request, 10).topics
        assert (row.topic_id, row.partitions[0].error_code) == (topic_id, code)
        requested = OffsetFetchRequestTopics(topic_id=topic_id, partition_indexes=[0])
        group = OffsetFetchRequestGroup(group_id="g", topics=[requested])
        (response,) = harness.request(offset_fetch, OffsetFetchRequest(groups=[group]), 10).groups
        assert (response.error_code, response.topics[0].partitions[0].error_code) == (0, code)


def test_offset_fetch_by_id_omits_deleted_topics(harness: HandlerHarness) -> None:
    """They stay until the deletion of their topic reaches the group."""
    coordinate(harness)
    harness.request(offset_commit, committing(0), 9)
    harness.broker.groups.forget_topics(["t"])
    everything = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])
    assert harness.request(offset_fetch, everything, 10).groups[0].topics == []


def test_a_group_error_is_returned_in_the_field_of_each_version(harness: HandlerHarness) -> None:
    """KAFKA-19246: in version 1 that is every partition."""
    requested = [OffsetFetchRequestTopic(name="t", partition_indexes=[0, 1])]
    first = harness.request(offset_fetch, OffsetFetchRequest(group_id="g", topics=requested), 1)
    assert [row.error_code for row in first.topics[0].partitions] == [NOT_COORDINATOR, NOT_COORDINATOR]
    second = harness.request(offset_fetch, OffsetFetchRequest(group_id="g", topics=requested), 2)
    assert (second.error_code, second.topics) == (NOT_COORDINATOR, [])
    groups = [OffsetFetchRequestGroup(group_id=name, topics=None) for name in ("g", "h")]
    several = harness.request(offset_fetch, OffsetFetchRequest(groups=groups), 8).groups
    assert [(row.group_id, row.error_code, row.topics) for row in several] == [
        ("g", NOT_COORDINATOR, []),
        ("h", NOT_COORDINATOR, []),
    ]


def test_an_empty_list_of_groups_gets_an_empty_response(harness: HandlerHarness) -> None:
    coordinate(harness)
    assert harness.request(offset_fetch, OffsetFetchRequest(groups=[]), 8).groups == []
    assert harness.request(delete_groups, DeleteGroupsRequest(groups_names=[]), 2).results == []


def test_shutdown_ends_a_waiting_join_with_not_coordinator(harness: HandlerHarness) -> None:
    coordinate(harness)
    response = join_group.handle(joining(group_instance_id="i"), harness.context(5))
    assert response.finish_now is not None
    response.finish_now()
    assert isinstance(response.response, JoinGroupResponse)
    assert response.response.error_code == NOT_COORDINATOR
    harness.broker.groups.shards.close()  # a response that comes now has nowhere to go


def test_deleting_the_offsets_topic_ends_a_waiting_join_with_not_coordinator(harness: HandlerHarness) -> None:
    coordinate(harness)
    response = join_group.handle(joining(group_instance_id="i"), harness.context(5))
    harness.controller.delete_topics([TopicReference(name="__consumer_offsets")])
    assert isinstance(response.response, JoinGroupResponse)
    assert response.response.error_code == NOT_COORDINATOR
    assert not harness.broker.groups.shards.partition_count
    coordinate(harness)
    assert harness.broker.groups.shards.partition_count


def test_delete_groups_errors_have_no_message(harness):
    coordinate(harness)
    request = joining(group_instance_id="i")
    join_group.handle(request, harness.context(5))
    deletion = DeleteGroupsRequest(groups_names=[request.group_id, ""])
    results = harness.begin(delete_groups.handle(deletion, harness.context(3))).results
    assert [(one.error_code, one.error_message) for one in results] == [(68, None), (69, None)]
