"""Value types for cluster metadata, and parsing of bootstrap addresses."""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ottla.common.protocol.messages.metadata import MetadataResponse, MetadataResponseTopic
from ottla.common.system.addresses import format_address
from ottla.model import NO_LEADER_EPOCH, TopicId, TopicPartition

DEFAULT_PORT: Final = 9092


class BrokerAddress(NamedTuple):
    """A broker's node id, advertised address and rack."""

    node_id: int
    host: str
    port: int
    rack: str | None = None

    def __str__(self) -> str:
        return format_address(self.host, self.port)


class PartitionInfo(NamedTuple):
    """A partition's leader and replicas, as node ids. `leader` is -1 if there is none."""

    partition: int
    leader: int
    leader_epoch: int
    replicas: Sequence[int]
    isr: Sequence[int]
    offline_replicas: Sequence[int]


class TopicInfo(NamedTuple):
    """A topic's metadata. `partitions` is indexed by partition number."""

    name: str
    topic_id: TopicId
    is_internal: bool
    partitions: Sequence[PartitionInfo]


def parse_bootstrap(bootstrap: str | Iterable[str]) -> list[tuple[str, int]]:
    """Parse bootstrap addresses.

    Args:
        bootstrap: `[NAME://]HOST[:PORT]` entries, as a list or separated by commas. As in Kafka's Java client, the
            listener name is ignored: it does not select a security protocol.

    Returns:
        The hosts and ports.

    Raises:
        ValueError: There is no address, or one is invalid.
    """
    entries = bootstrap.split(",") if isinstance(bootstrap, str) else list(bootstrap)
    if any("@" in entry for entry in entries):  # before any is quoted, since a password may contain commas
        raise ValueError("an address cannot contain a login; use HOST:PORT, sasl.username and sasl.password")
    addresses = [_parse_address(entry.strip()) for entry in entries if entry.strip()]
    if not addresses:
        raise ValueError("no bootstrap address given; HOST:PORT is expected")
    return addresses


def _parse_address(text: str) -> tuple[str, int]:
    text = re.sub(r"^[\w.-]+://(?=.)", "", text)
    host, colon, port = text.rpartition(":")
    if text.endswith("]") or not colon or (":" in host and not host.startswith("[")):
        host, port = text, str(DEFAULT_PORT)
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not host or "[" in host or "]" in host or not port.isdecimal() or not 0 < int(port) < 65_536:
        raise ValueError(f"{text!r} is not a valid address; HOST:PORT is expected")
    return host, int(port)


def listed_brokers(response: MetadataResponse) -> dict[int, BrokerAddress]:
    return {row.node_id: BrokerAddress(row.node_id, row.host, row.port, row.rack) for row in response.brokers}


def topic_info(row: MetadataResponseTopic) -> TopicInfo:
    """Convert a topic of a Metadata response, sorting its partitions."""
    partitions = tuple(
        PartitionInfo(
            partition.partition_index,
            partition.leader_id,
            partition.leader_epoch,
            tuple(partition.replica_nodes),
            tuple(partition.isr_nodes),
            tuple(partition.offline_replicas),
        )
        for partition in sorted(row.partitions, key=lambda partition: partition.partition_index)
    )
    return TopicInfo(row.name or "", TopicId(row.topic_id), row.is_internal, partitions)


def discard_epochs(response: MetadataResponse) -> None:
    """Make a response look like that of a broker without leader epochs."""
    for topic in response.topics:
        for partition in topic.partitions:
            partition.leader_epoch = NO_LEADER_EPOCH


def newest_epochs(old: Sequence[PartitionInfo], new: Sequence[PartitionInfo]) -> tuple[PartitionInfo, ...]:
    """Keep the entry with the higher leader epoch for each partition: a broker's metadata may be stale (KIP-320)."""
    return tuple(
        old[index] if index < len(old) and 0 <= partition.leader_epoch < old[index].leader_epoch else partition
        for index, partition in enumerate(new)
    )


def by_topic(partitions: Iterable[TopicPartition]) -> dict[str, list[int]]:
    """Group partition numbers by topic."""
    topics: dict[str, list[int]] = {}
    for partition in partitions:
        topics.setdefault(partition.topic, []).append(partition.partition)
    return topics
