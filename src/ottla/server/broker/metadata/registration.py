"""The bootstrap records of a new cluster, and a broker's registration at startup.

The order is that of a single Kafka 4.4 node: a transaction with the feature levels, a fenced registration, then the
change that unfences it.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ottla.common.config.resource_type import ResourceType
from ottla.model import TopicId
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.features import ELIGIBLE_LEADER_REPLICAS, FORMAT_LEVELS, SUPPORTED_FEATURES
from ottla.server.broker.metadata.image import NO_LEADER, ListenerImage, PartitionImage
from ottla.server.broker.metadata.partition_records import startup_epoch_increment
from ottla.server.broker.metadata.records import (
    BeginTransactionRecord,
    BrokerEndpoint,
    BrokerFeature,
    BrokerRegistrationChangeRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
    MetadataRecord,
    PartitionChangeRecord,
    RegisterBrokerRecord,
)


class BrokerIdentity(NamedTuple):
    """The identity of this broker process. Directory and incarnation ids are 16 bytes."""

    cluster_id: str
    node_id: int
    directory_id: bytes
    incarnation_id: bytes
    listeners: Sequence[ListenerImage]
    rack: str | None = None
    log_dirs: Sequence[bytes] = ()
    """The ids of all log directories, or empty if `directory_id` is the only one."""


def format_records(levels: Mapping[str, int] = FORMAT_LEVELS) -> list[MetadataRecord]:
    """Return the records of a new directory's bootstrap snapshot."""
    return [FeatureLevelRecord(name=name, feature_level=level) for name, level in levels.items()]


def bootstrap_records(levels: Mapping[str, int]) -> list[MetadataRecord]:
    """Return the first records of a new log: the bootstrap feature levels, as a transaction.

    With eligible leader replicas (KIP-966), min.insync.replicas is set cluster-wide, because static values are then
    ignored.
    """
    records: list[MetadataRecord] = [BeginTransactionRecord(name="Bootstrap records"), *format_records(levels)]
    if levels.get(ELIGIBLE_LEADER_REPLICAS, 0) > 0:
        records += config_records(ResourceType.BROKER, "", {"min.insync.replicas": "1"})
    records.append(EndTransactionRecord())
    return records


def registration_record(identity: BrokerIdentity, *, broker_epoch: int) -> RegisterBrokerRecord:
    """Return this broker's fenced registration. `broker_epoch` is the offset that the record will get."""
    return RegisterBrokerRecord(
        broker_id=identity.node_id,
        incarnation_id=identity.incarnation_id,
        broker_epoch=broker_epoch,
        end_points=[
            BrokerEndpoint(
                name=listener.name, host=listener.host, port=listener.port, security_protocol=listener.security_protocol
            )
            for listener in identity.listeners
        ],
        features=[
            BrokerFeature(
                name=name, min_supported_version=supported.min_level, max_supported_version=supported.max_level
            )
            for name, supported in SUPPORTED_FEATURES.items()
        ],
        rack=identity.rack,
        fenced=True,
        log_dirs=list(identity.log_dirs or [identity.directory_id]),
    )


def unfence_record(node_id: int, *, broker_epoch: int) -> BrokerRegistrationChangeRecord:
    """Return the record that unfences a registered broker."""
    return BrokerRegistrationChangeRecord(broker_id=node_id, broker_epoch=broker_epoch, fenced=-1)


def leadership_records(topic_id: TopicId, recorded: PartitionImage, node_id: int) -> list[MetadataRecord]:
    """Return the records that persist the leader epoch raised at startup, one for each increment."""
    had_eligible = bool(recorded.eligible_leader_replicas or recorded.last_known_elr)
    taken_over = PartitionChangeRecord(
        partition_id=recorded.partition,
        topic_id=topic_id,
        leader=node_id,
        isr=None if recorded.isr == (node_id,) else [node_id],
        eligible_leader_replicas=[] if had_eligible else None,
        last_known_elr=[] if had_eligible else None,
    )
    again = PartitionChangeRecord(partition_id=recorded.partition, topic_id=topic_id, leader=node_id)
    return [taken_over, *[again] * (startup_epoch_increment(recorded) - 1)]


def resignation_record(topic_id: TopicId, partition: int, node_id: int, *, uses_elr: bool) -> PartitionChangeRecord:
    """Return the record with which Kafka's controlled shutdown leaves a partition's only replica without leadership."""
    record = PartitionChangeRecord(partition_id=partition, topic_id=topic_id, leader=NO_LEADER)
    if uses_elr:
        record.isr, record.eligible_leader_replicas, record.last_known_elr = [], [node_id], [node_id]
    return record
