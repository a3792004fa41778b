"""The offsets of share groups (`Admin.share_groups`). `Admin.groups` lists, describes and deletes the groups."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ottla.client.admin.refusals import checked_changes
from ottla.client.arguments.validation import checked_arguments
from ottla.client.errors import raise_error
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.network.cluster import Cluster
from ottla.client.network.metadata import by_topic
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages import alter_share_group_offsets as alter
from ottla.common.protocol.messages import delete_share_group_offsets as delete
from ottla.common.protocol.messages import describe_share_group_offsets as describe
from ottla.errors import KafkaError, error_for_code
from ottla.model import TopicPartition


class ShareOffset(NamedTuple):
    """All records below `start_offset` are finished; `lag` counts the unfinished ones. None means unknown."""

    start_offset: int | None
    lag: int | None


@checked_arguments
class ShareGroups:
    """Share group operations, available as `Admin.share_groups`."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def offsets(self, group_id: str) -> dict[TopicPartition, ShareOffset]:
        """Fetch a share group's start offsets and its coordinator's lag. `Groups.lag` also discounts deleted records.

        Args:
            group_id: The group. An unknown group has no offsets.

        Returns:
            An entry for each partition that the group has state for.

        Raises:
            KafkaError: The lookup failed.
        """
        wanted = describe.DescribeShareGroupOffsetsRequestGroup(group_id=group_id, topics=None)
        response = await CoordinatorLink(self._cluster, group_id).call(
            ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
            describe.DescribeShareGroupOffsetsRequest(groups=[wanted]),
            describe.DescribeShareGroupOffsetsResponse,
            _first_error_code,
        )
        raise_error(_first_error_code(response), response.groups[0].error_message)
        return {
            TopicPartition(topic.topic_name, row.partition_index): ShareOffset(
                None if row.start_offset < 0 else row.start_offset, None if row.lag < 0 else row.lag
            )
            for topic in response.groups[0].topics
            for row in topic.partitions
        }

    async def alter_offsets(
        self, group_id: str, offsets: Mapping[TopicPartition, int], *, return_errors: bool = False
    ) -> dict[TopicPartition, KafkaError | None]:
        """Set start offsets, discarding the partitions' acknowledgements and delivery counts.

        Args:
            group_id: A share group without members. It is created if necessary.
            offsets: The new start offsets.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each partition, or with `return_errors` its error.

        Raises:
            KafkaError: The group has members (`NonEmptyGroup`) or another type (`GroupIdNotFound`).
        """
        request = alter.AlterShareGroupOffsetsRequest(group_id=group_id)
        for name, numbers in by_topic(offsets).items():
            rows = [
                alter.AlterShareGroupOffsetsRequestPartition(
                    partition_index=number, start_offset=offsets[TopicPartition(name, number)]
                )
                for number in numbers
            ]
            request.topics.append(alter.AlterShareGroupOffsetsRequestTopic(topic_name=name, partitions=rows))
        link = CoordinatorLink(self._cluster, group_id)
        response = await link.call(ApiKey.ALTER_SHARE_GROUP_OFFSETS, request, alter.AlterShareGroupOffsetsResponse)
        raise_error(response.error_code, response.error_message)
        results = {
            TopicPartition(topic.topic_name, row.partition_index): error_for_code(row.error_code, row.error_message)
            for topic in response.responses
            for row in topic.partitions
        }
        return checked_changes(results, return_errors=return_errors)

    async def delete_offsets(
        self, group_id: str, topics: Iterable[str], *, return_errors: bool = False
    ) -> dict[str, KafkaError | None]:
        """Delete a share group's state for whole topics.

        Args:
            group_id: A share group without members.
            topics: The topic names.
            return_errors: Return the error of a refused item instead of raising it.

        Returns:
            None for each topic, or with `return_errors` its error.

        Raises:
            KafkaError: The group has members (`NonEmptyGroup`) or does not exist (`GroupIdNotFound`).
        """
        rows = [delete.DeleteShareGroupOffsetsRequestTopic(topic_name=name) for name in dict.fromkeys(topics)]
        request = delete.DeleteShareGroupOffsetsRequest(group_id=group_id, topics=rows)
        link = CoordinatorLink(self._cluster, group_id)
        response = await link.call(ApiKey.DELETE_SHARE_GROUP_OFFSETS, request, delete.DeleteShareGroupOffsetsResponse)
        raise_error(response.error_code, response.error_message)
        results = {row.topic_name: error_for_code(row.error_code, row.error_message) for row in response.responses}
        return checked_changes(results, return_errors=return_errors)


def _first_error_code(response: describe.DescribeShareGroupOffsetsResponse) -> int:
    group = response.groups[0]
    codes = (row.error_code for topic in group.topics for row in topic.partitions)
    return group.error_code or next(filter(None, codes), 0)
