"""Group administration (`Admin.groups`) for all group types: members, offsets and lag.

A consumer's own membership is in `client/group/`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.admin.controller import call_all_brokers
from ottla.client.admin.lag import GroupLag, PartitionLag, measure_group, measure_groups
from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.offsets import (
    CommitResults,
    OffsetAndMetadata,
    commit_offsets,
    fetch_committed,
    with_metadata,
    without_lists,
)
from ottla.client.network.cluster import Cluster
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
)
from ottla.common.protocol.messages.consumer_group_describe import DescribedGroup as DescribedConsumerGroup
from ottla.common.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import (
    GroupIdNotFound,
    KafkaError,
    NetworkException,
    UnsupportedVersion,
    error_for_code,
)
from ottla.model import TopicPartition
lazy from ottla.client.admin.streams_tasks import TaskInputs, task_ids
lazy from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolAssignment
lazy from ottla.common.protocol.internal.framing import decode_versioned
lazy from ottla.common.protocol.messages import share_group_describe, streams_group_describe
lazy from ottla.common.protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
lazy from ottla.common.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity
lazy from ottla.common.protocol.messages.list_groups import ListGroupsRequest, ListGroupsResponse
lazy from ottla.common.protocol.messages.offset_delete import (
    OffsetDeleteRequest,
    OffsetDeleteRequestPartition,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)

__all__ = ["GroupDescription", "GroupListing", "Groups", "MemberDescription", "PartitionLag"]

CONSUMER_PROTOCOL: Final = "consumer"
DEAD: Final = "Dead"
CLASSIC: Final = "classic"
CONSUMER: Final = "consumer"
SHARE: Final = "share"
STREAMS: Final = "streams"
STATES: Final = (
    "Empty",
    "Stable",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
    "NotReady",
    "Dead",
)
TYPES: Final = ("classic", "consumer", "share", "streams")
GROUPS_AT_ONCE: Final = 32
_OTHER_TYPE: Final = (GroupIdNotFound, UnsupportedVersion)
"""The errors for a group of another type than was asked for, and for a broker that lacks this type."""


class GroupListing(NamedTuple):
    """A ListGroups entry. Fields that an old broker does not report are empty."""

    group_id: str
    protocol_type: str
    state: str
    group_type: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberDescription:
    """A group member. `member_epoch` is None in classic groups; `assignment` is None if it cannot be decoded."""

    member_id: str
    instance_id: str | None
    client_id: str
    client_host: str
    assignment: Sequence[TopicPartition] | None
    member_epoch: int | None = None
    target: Sequence[TopicPartition] | None = None
    """The target assignment, in KIP-848 groups."""
    speaks_classic: bool = False
    active_tasks: Sequence[str] | None = None
    """In streams groups, task ids such as `0_3`. `assignment` holds their input partitions."""
    standby_tasks: Sequence[str] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupDescription:
    """A group with its members. Epochs are None in classic groups."""

    group_id: str
    group_type: str
    state: str
    protocol_type: str
    assignor: str
    members: Sequence[MemberDescription]
    group_epoch: int | None = None
    assignment_epoch: int | None = None

    @property
    def assigned(self) -> list[TopicPartition]:
        """The partitions that are assigned to any member."""
        return [partition for member in self.members for partition in member.assignment or ()]


@checked_arguments
class Groups:
    """Group operations, available as `Admin.groups`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    # ---- groups and members

    async def list_groups(self, *, states: Iterable[str] = (), types: Iterable[str] = ()) -> list[GroupListing]:
        """List the groups of all brokers.

        Args:
            states: Only groups in these states.
            types: Only groups of these types.

        Returns:
            The groups, sorted by id.

        Raises:
            UnsupportedVersion: A broker does not support a given filter.
            ValueError: A state or type is unknown. Brokers would report no groups.
        """
        _check_filter("states", states, STATES)
        _check_filter("types", types, TYPES)
        request = ListGroupsRequest(states_filter=list(states), types_filter=list(types))
        responses = await call_all_brokers(self._cluster, ApiKey.LIST_GROUPS, request, ListGroupsResponse)
        found: dict[str, GroupListing] = {}
        for response in responses.values():
            for row in response.groups:
                found[row.group_id] = GroupListing(row.group_id, row.protocol_type, row.group_state, row.group_type)
        return [found[group_id] for group_id in sorted(found)]

    async def describe(self, group_ids: Iterable[str]) -> dict[str, GroupDescription | KafkaError]:
        """Describe groups and their members.

        Args:
            group_ids: The groups.

        Returns:
            Each group's description or error, such as `GroupIdNotFound`.
        """
        return await _for_each(group_ids, self._describe)

    async def _describe(self, group_id: str) -> GroupDescription | KafkaError:
        link = CoordinatorLink(self._cluster, group_id)
        try:
            return await self._describe_any_type(link)
        except KafkaError as error:
            return error

    async def _describe_any_type(self, link: CoordinatorLink) -> GroupDescription:
        """Each type of group has a request of its own, so ask for the common types first."""
        with suppress(*_OTHER_TYPE):
            return await self._describe_consumer(link)
        try:
            return await self._describe_classic(link)
        except GroupIdNotFound:
            for describe in (self._describe_share, self._describe_streams):
                with suppress(*_OTHER_TYPE):
                    return await describe(link)
            raise

    async def _describe_consumer(self, link: CoordinatorLink) -> GroupDescription:
        request = ConsumerGroupDescribeRequest(group_ids=[link.key])
        response = await link.call(
            ApiKey.CONSUMER_GROUP_DESCRIBE, request, ConsumerGroupDescribeResponse, lambda it: it.groups[0].error_code
        )
        group = response.groups[0]
        raise_error(group.error_code, group.error_message)
        return _described_consumer(group)

    async def _describe_share(self, link: CoordinatorLink) -> GroupDescription:
        response = await link.call(
            ApiKey.SHARE_GROUP_DESCRIBE,
            share_group_describe.ShareGroupDescribeRequest(group_ids=[link.key]),
            share_group_describe.ShareGroupDescribeResponse,
            lambda it: it.groups[0].error_code,
        )
        group = response.groups[0]
        raise_error(group.error_code, group.error_message)
        return _described_share(group)

    async def _describe_streams(self, link: CoordinatorLink) -> GroupDescription:
        response = await link.call(
            ApiKey.STREAMS_GROUP_DESCRIBE,
            streams_group_describe.StreamsGroupDescribeRequest(group_ids=[link.key]),
            streams_group_describe.StreamsGroupDescribeResponse,
            lambda it: it.groups[0].error_code,
        )
        group = response.groups[0]
        raise_error(group.error_code, group.error_message)
        return _described_streams(group, await TaskInputs.fetch(self._cluster, group.topology))

    async def _describe_classic(self, link: CoordinatorLink) -> GroupDescription:
        request = DescribeGroupsRequest(groups=[link.key])
        response = await link.call(
            ApiKey.DESCRIBE_GROUPS, request, DescribeGroupsResponse, lambda it: it.groups[0].error_code
        )
        group = response.groups[0]
        raise_error(group.error_code)
        if group.group_state == DEAD:
            raise GroupIdNotFound(f"group {link.key!r} does not exist")
        return _described_classic(group)

    async def delete(self, group_ids: Iterable[str], *, return_errors: bool = False) -> dict[str, KafkaError | None]:
        """Delete empty groups and their offsets.

        Args:
            group_ids: The groups.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each group, or with `return_errors` its error.
        """
        results = await _for_each(group_ids, self._delete)
        return checked_changes(results, return_errors=return_errors)

    async def _delete(self, group_id: str) -> KafkaError | None:
        try:
            link = CoordinatorLink(self._cluster, group_id)
            request = DeleteGroupsRequest(groups_names=[group_id])
            response = await link.call(
                ApiKey.DELETE_GROUPS, request, DeleteGroupsResponse, lambda it: it.results[0].error_code
            )
        except KafkaError as error:
            return error
        failure = error_for_code(response.results[0].error_code)
        return None if failure is None else type(failure)(f"group {group_id!r}: {failure.sentence}")

    async def remove_members(
        self, group_id: str, members: Iterable[MemberDescription], *, reason: str = "", return_errors: bool = False
    ) -> dict[str, KafkaError | None]:
        """Remove members from a group. Clients that are still running rejoin.

        Args:
            group_id: The group.
            members: Members from `describe`. Static members are removed by instance id.
            reason: Text for the broker's log.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each member, or with `return_errors` its error. The key is its instance id, or else its member id.

        Raises:
            KafkaError: The whole request was rejected.
        """
        full_reason = f"member was removed by an admin: {reason}" if reason else "member was removed by an admin"
        leaving = [
            MemberIdentity(
                member_id="" if one.instance_id is not None else one.member_id,
                group_instance_id=one.instance_id,
                reason=full_reason,
            )
            for one in members
        ]
        if not leaving:
            return {}
        link = CoordinatorLink(self._cluster, group_id)
        request = LeaveGroupRequest(group_id=group_id, members=leaving)
        response = await link.call(ApiKey.LEAVE_GROUP, request, LeaveGroupResponse)
        raise_error(response.error_code)
        results = {row.group_instance_id or row.member_id: error_for_code(row.error_code) for row in response.members}
        return checked_changes(results, return_errors=return_errors)

    # ---- offsets

    async def committed(
        self, group_id: str, partitions: Iterable[TopicPartition] | None = None, *, require_stable: bool = False
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Fetch a group's committed offsets.

        Args:
            group_id: The group. An unknown group has no offsets.
            partitions: The partitions, or None for all.
            require_stable: Wait for pending transactional commits.

        Returns:
            The offset of each partition that has one.

        Raises:
            KafkaError: The lookup failed.
        """
        return await fetch_committed(
            CoordinatorLink(self._cluster, group_id), partitions, require_stable=require_stable
        )

    async def commit(
        self, group_id: str, offsets: Mapping[TopicPartition, int | OffsetAndMetadata], *, return_errors: bool = False
    ) -> CommitResults:
        """Set the offsets of an empty group. It then reads every record from there on.

        Metadata in which `Consumer.process` has listed finished records is therefore dropped.

        Args:
            group_id: The group.
            offsets: The new offsets.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error.
        """
        results = await commit_offsets(CoordinatorLink(self._cluster, group_id), without_lists(with_metadata(offsets)))
        return checked_changes(results, return_errors=return_errors)

    async def delete_offsets(
        self, group_id: str, partitions: Iterable[TopicPartition], *, return_errors: bool = False
    ) -> CommitResults:
        """Delete committed offsets of topics to which no member subscribes.

        Args:
            group_id: The group.
            partitions: The partitions.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error.

        Raises:
            GroupIdNotFound: The group does not exist.
        """
        link = CoordinatorLink(self._cluster, group_id)
        topics: dict[str, list[OffsetDeleteRequestPartition]] = {}
        for partition in partitions:
            row = OffsetDeleteRequestPartition(partition_index=partition.partition)
            topics.setdefault(partition.topic, []).append(row)
        request = OffsetDeleteRequest(
            group_id=group_id,
            topics=[OffsetDeleteRequestTopic(name=name, partitions=rows) for name, rows in topics.items()],
        )
        response = await link.call(ApiKey.OFFSET_DELETE, request, OffsetDeleteResponse)
        raise_error(response.error_code)
        results = {
            TopicPartition(topic.name, row.partition_index): error_for_code(row.error_code)
            for topic in response.topics
            for row in topic.partitions
        }
        return checked_changes(results, return_errors=return_errors)

    async def lag(self, group_id: str, partitions: Iterable[TopicPartition] = ()) -> list[PartitionLag]:
        """Measure lag from the committed offset, or the log start if that is later, to the high watermark.

        For a share group, `committed` is the start offset, and finished records above it do not count as lag.

        Args:
            group_id: The group.
            partitions: Partitions to include even without a committed offset.

        Returns:
            One entry per partition, sorted, including unavailable partitions. `total_lag` adds them up.

        Raises:
            KafkaError: The committed offsets could not be fetched.
        """
        return await measure_group(self._cluster, group_id, list(partitions))

    async def list_lags(self, *, topic: str | None = None) -> list[GroupLag]:
        """Measure the lag of all groups as `lag` does, in a few requests.

        Args:
            topic: Only this topic's partitions, and only groups that have an offset in it or an error.

        Returns:
            The groups, sorted by id.

        Raises:
            KafkaError: The groups could not be listed.
        """
        return await measure_groups(self._cluster, topic)


def _check_filter(name: str, given: Iterable[str], known: Sequence[str]) -> None:
    for value in given:
        if value.strip().lower() not in map(str.lower, known):
            raise ValueError(f"{name} has {value!r}; expected {', '.join(known)}")


def _described_share(group: share_group_describe.DescribedGroup) -> GroupDescription:
    return GroupDescription(
        group_id=group.group_id,
        group_type=SHARE,
        state=group.group_state,
        protocol_type=SHARE,
        assignor=group.assignor_name,
        group_epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        members=[
            MemberDescription(
                member_id=member.member_id,
                instance_id=None,
                client_id=member.client_id,
                client_host=member.client_host,
                assignment=_flat(member.assignment),
                member_epoch=member.member_epoch,
            )
            for member in group.members
        ],
    )


def _described_streams(group: streams_group_describe.DescribedGroup, inputs: TaskInputs) -> GroupDescription:
    return GroupDescription(
        group_id=group.group_id,
        group_type=STREAMS,
        state=group.group_state,
        protocol_type=STREAMS,
        assignor=group.assignor_name or "",
        group_epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        members=[
            MemberDescription(
                member_id=member.member_id,
                instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                assignment=inputs.partitions(member.assignment.active_tasks),
                target=inputs.partitions(member.target_assignment.active_tasks),
                member_epoch=member.member_epoch,
                active_tasks=task_ids(member.assignment.active_tasks),
                standby_tasks=task_ids([*member.assignment.standby_tasks, *member.assignment.warmup_tasks]),
            )
            for member in group.members
        ],
    )


async def _for_each[R](group_ids: Iterable[str], call: Callable[[str], Awaitable[R]]) -> dict[str, R | KafkaError]:
    """Run a call for many groups, several at once, so that an outage costs one time limit and not one per group.

    If no coordinator of a whole chunk can be reached, the remaining groups get the same error without an attempt.
    """
    results: dict[str, R | KafkaError] = {}
    names = list(dict.fromkeys(group_ids))
    for chunk in batched(names, GROUPS_AT_ONCE):
        found = await asyncio.gather(*map(call, chunk))
        results.update(zip(chunk, found, strict=True))
        if all(isinstance(one, NetworkException) for one in found):
            return {name: results.get(name, found[0]) for name in names}
    return results


def _described_consumer(group: DescribedConsumerGroup) -> GroupDescription:
    return GroupDescription(
        group_id=group.group_id,
        group_type=CONSUMER,
        state=group.group_state,
        protocol_type=CONSUMER_PROTOCOL,
        assignor=group.assignor_name,
        group_epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        members=[
            MemberDescription(
                member_id=member.member_id,
                instance_id=member.instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                assignment=_flat(member.assignment),
                target=_flat(member.target_assignment),
                member_epoch=member.member_epoch,
                speaks_classic=member.member_type == 0,
            )
            for member in group.members
        ],
    )


def _flat(assignment: Assignment | share_group_describe.Assignment) -> list[TopicPartition]:
    return [
        TopicPartition(topic.topic_name, number) for topic in assignment.topic_partitions for number in topic.partitions
    ]


def _described_classic(group: DescribedGroup) -> GroupDescription:
    is_readable = group.protocol_type == CONSUMER_PROTOCOL
    return GroupDescription(
        group_id=group.group_id,
        group_type=CLASSIC,
        state=group.group_state,
        protocol_type=group.protocol_type,
        assignor=group.protocol_data,
        members=[
            MemberDescription(
                member_id=member.member_id,
                instance_id=member.group_instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                assignment=_read_assignment(member) if is_readable else None,
                speaks_classic=True,
            )
            for member in group.members
        ],
    )


def _read_assignment(member: DescribedGroupMember) -> list[TopicPartition] | None:
    if not member.member_assignment:
        return []
    try:
        assigned = decode_versioned(ConsumerProtocolAssignment, member.member_assignment).assigned_partitions
    except DecodeError, KafkaError:
        return None
    return [TopicPartition(topic.topic, number) for topic in assigned for number in topic.partitions]
