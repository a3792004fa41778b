"""What import and export share: their result, and the metadata that moves with the data."""

from collections.abc import Iterator
from typing import NamedTuple

from ottla.common.config.resource_type import ResourceType
from ottla.common.config.retention_settings import extend_retention
from ottla.common.config.topic_settings import FORMAT, JAFKA_FORMAT
from ottla.server.broker.metadata.image import NO_LEADER
from ottla.server.broker.metadata.records import (
    ConfigRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    decode_metadata_record,
    encode_record,
)
from ottla.server.broker.metadata.restore_mark import begin_pause
from ottla.server.broker.metadata.state import MetadataState


class Migrated(NamedTuple):
    """`reused_bytes` is the part of `total_bytes` that an earlier attempt had transferred."""

    cluster_id: str
    partitions: int
    total_bytes: int
    reused_bytes: int


def moved_retention(stored: str, state: MetadataState) -> str:
    """Return the record of retention settings for the new brokers.

    They have other node ids, so the dynamic settings of single brokers do not move with the data either.
    """
    node_ids = {state.node_id, *(broker.node_id for broker in state.brokers())}
    return extend_retention(stored, (state.configs(ResourceType.BROKER, str(one)) for one in sorted(node_ids)))


def relocated_snapshot(
    state: MetadataState, node_id: int, directory_id: bytes, *, is_leader: bool, paused_since_ms: int | None
) -> Iterator[bytes]:
    """Yield the state without registrations and Jafka formats, with all partitions assigned to one node.

    With `is_leader` that node leads them in a new epoch; otherwise they have no leader. Kafka needs the former: it
    removes a newly registered broker from the ISR, and then elects only the last known leader.

    From `paused_since_ms` until a broker starts on the data, its records do not age.
    """
    served = {(bytes(topic.topic_id), one.partition): one for topic in state.topics() for one in topic.partitions}
    for value in state.snapshot_records():
        match record := decode_metadata_record(value):
            case RegisterBrokerRecord() | RegisterControllerRecord():
                pass
            case ConfigRecord(resource_type=ResourceType.TOPIC) if (record.name, record.value) == (
                FORMAT,
                JAFKA_FORMAT,
            ):
                pass
            case PartitionRecord():
                relocated = PartitionRecord(
                    topic_id=record.topic_id,
                    partition_id=record.partition_id,
                    replicas=[node_id],
                    isr=[node_id],
                    leader=node_id if is_leader else NO_LEADER,
                    # Clients may have seen an epoch that a single broker raised only in memory.
                    leader_epoch=served[record.topic_id, record.partition_id].leader_epoch + int(is_leader),
                    partition_epoch=record.partition_epoch + 1,
                    directories=[directory_id] if record.directories else [],
                )
                yield encode_record(relocated, state.metadata_version)
            case _:
                yield value
    if paused_since_ms is not None:
        yield from (encode_record(one, state.metadata_version) for one in begin_pause(state, paused_since_ms))
