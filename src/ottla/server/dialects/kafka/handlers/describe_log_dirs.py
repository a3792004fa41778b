"""DescribeLogDirs v1 to v5: log directories, their volumes and partition sizes (KIP-113, KIP-827).

Unknown partitions are omitted. A partition that is being moved also appears in its target directory, as a future
replica with its lag. Version 5 reports whether a directory is cordoned (KIP-1066).
"""

from ottla.common.protocol.messages.describe_log_dirs import (
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
)
from ottla.errors import KafkaStorageError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.admin.administration import Administration
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext
from ottla.server.storage_interface import LogDirectoryInfo


def handle(request: DescribeLogDirsRequest, context: RequestContext) -> Steps[DescribeLogDirsResponse]:
    administration = context.broker.administration
    wanted: set[TopicPartition] | None = None
    if request.topics is not None:
        wanted = {
            TopicPartition(requested.topic, number) for requested in request.topics for number in requested.partitions
        }
    response = DescribeLogDirsResponse()
    for directory in administration.log_directories():
        response.results.append((yield from _result(directory, wanted, administration)))
    return response


def _result(
    directory: LogDirectoryInfo, wanted: set[TopicPartition] | None, administration: Administration
) -> Steps[DescribeLogDirsResult]:
    result = DescribeLogDirsResult(
        log_dir=directory.path,
        total_bytes=directory.total_bytes,
        usable_bytes=directory.usable_bytes,
        is_cordoned=directory.is_cordoned,
    )
    topics: dict[str, DescribeLogDirsTopic] = {}
    listed = directory.partitions if wanted is None else wanted.intersection(directory.partitions)
    for count, partition in enumerate(sorted(listed), 1):
        if count % ITEMS_PER_STEP == 0:
            yield
        try:
            size_bytes = administration.size_bytes(partition)
        except UnknownTopicOrPartition:
            continue
        except KafkaStorageError as error:
            return DescribeLogDirsResult(error_code=error_code(error), log_dir=directory.path)
        topic = topics.setdefault(partition.topic, DescribeLogDirsTopic(name=partition.topic))
        topic.partitions.append(
            DescribeLogDirsPartition(partition_index=partition.partition, partition_size=size_bytes)
        )
    for future in sorted(directory.futures):
        if wanted is None or future.partition in wanted:
            name, number = future.partition
            topic = topics.setdefault(name, DescribeLogDirsTopic(name=name))
            topic.partitions.append(
                DescribeLogDirsPartition(
                    partition_index=number,
                    partition_size=future.size_bytes,
                    offset_lag=future.offset_lag,
                    is_future_key=True,
                )
            )
    result.topics = list(topics.values())
    return result
