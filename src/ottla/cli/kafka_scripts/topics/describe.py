"""The output of `--describe`."""

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from ottla.cli.common.escaping import escape
from ottla.cli.kafka_scripts.topics.arguments import PARTITION_FILTERS, Arguments
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource
from ottla.client.admin.replicas import Reassignment
from ottla.client.network.metadata import PartitionInfo, TopicInfo
from ottla.common.records.hashing import java_string_hash
from ottla.errors import ClusterAuthorizationFailed, KafkaError, UnsupportedVersion
from ottla.model import TopicPartition, format_uuid


async def print_topics(admin: Admin, topics: Sequence[TopicInfo], arguments: Arguments, *, is_by_id: bool) -> None:
    """Print a line for each topic and each of its partitions, or those that the options select."""
    by_name = {topic.name: topic for topic in topics}
    configs = await admin.describe_configs([ConfigResource.topic(name) for name in by_name])
    moves: Mapping[TopicPartition, Reassignment] = {}
    with suppress(ClusterAuthorizationFailed, UnsupportedVersion):
        moves = await admin.replicas.reassignments()
    filters = {name for name in PARTITION_FILTERS if name in arguments}
    only_overrides = "topics-with-overrides" in arguments
    for name in _in_hash_order(by_name, 1):
        topic, entries = by_name[name], configs[ConfigResource.topic(name)]
        if isinstance(entries, KafkaError):
            raise entries
        if not filters and not (only_overrides and all(entry.is_default for entry in entries.values())):
            _print_topic(topic, entries, moves.get(TopicPartition(name, 0)))
        if only_overrides:
            continue
        for partition in topic.partitions:
            move = moves.get(TopicPartition(name, partition.partition))
            if not filters or filters & _conditions(partition, entries, move):
                _print_partition(name, partition, move, is_by_id=is_by_id)


def _print_topic(topic: TopicInfo, entries: Mapping[str, ConfigEntry], move: Reassignment | None) -> None:
    names = [name for name in _in_hash_order(entries, 16) if not entries[name].is_default]
    _print_fields(
        f"Topic: {topic.name}",
        f"TopicId: {format_uuid(topic.topic_id)}",
        f"PartitionCount: {len(topic.partitions)}",
        f"ReplicationFactor: {_replication_factor(topic.partitions[0], move)}",
        f"Configs: {_listed(f'{name}={entries[name].value}' for name in names)}",
    )


def _print_partition(topic: str, partition: PartitionInfo, move: Reassignment | None, *, is_by_id: bool) -> None:
    moving = (
        [f"Adding Replicas: {_listed(move.adding)}", f"Removing Replicas: {_listed(move.removing)}"] if move else []
    )
    eligible = "N/A" if is_by_id else ""  # Ottla has no eligible leader replicas, and Kafka omits them for an id
    _print_fields(
        "",
        f"Topic: {topic}",
        f"Partition: {partition.partition}",
        f"Leader: {partition.leader if partition.leader >= 0 else 'none'}",
        f"Replicas: {_listed(partition.replicas)}",
        f"Isr: {_listed(partition.isr)}",
        *moving,
        f"Elr: {eligible}",
        f"LastKnownElr: {eligible}",
    )


def _conditions(partition: PartitionInfo, entries: Mapping[str, ConfigEntry], move: Reassignment | None) -> set[str]:
    """Return the filters that select a partition."""
    in_sync, minimum = len(partition.isr), int(entries["min.insync.replicas"].value or 1)
    conditions = {
        "under-replicated-partitions": in_sync < _replication_factor(partition, move),
        "under-min-isr-partitions": partition.leader < 0 or in_sync < minimum,
        "at-min-isr-partitions": in_sync == minimum,
        "unavailable-partitions": partition.leader < 0,
    }
    return {name for name, holds in conditions.items() if holds}


def _replication_factor(partition: PartitionInfo, move: Reassignment | None) -> int:
    return len(move.replicas) - len(move.adding) if move else len(partition.replicas)


def _in_hash_order(names: Collection[str], capacity: int) -> list[str]:
    """Return names as Kafka prints them: in the order of a Java HashMap with this initial capacity."""
    while len(names) > capacity * 0.75:
        capacity *= 2
    hashes = {name: java_string_hash(name) & 0xFFFFFFFF for name in names}
    return sorted(names, key=lambda name: (hashes[name] ^ hashes[name] >> 16) % capacity)


def _listed(items: Iterable[object]) -> str:
    return ",".join(map(str, items))


def _print_fields(*fields: str) -> None:
    sys.stdout.write("\t".join(map(escape, fields)) + "\n")
