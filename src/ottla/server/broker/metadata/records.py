"""The record classes of `__cluster_metadata`, and the version in which each is written.

A record starts with three varints: frame version 1, record type and version. The version depends on the finalized
metadata.version, so that the log stays readable at that level.
"""

from copy import copy
from typing import Final

from ottla.common.protocol.internal.framing import RawRecord, decode_metadata_record, encode_metadata_record
from ottla.common.protocol.internal.metadata_records import (
    AbortTransactionRecord,
    AccessControlEntryRecord,
    BeginTransactionRecord,
    BrokerEndpoint,
    BrokerFeature,
    BrokerRegistrationChangeRecord,
    ClearElrRecord,
    ClientQuotaRecord,
    ConfigRecord,
    DelegationTokenRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
    FenceBrokerRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveTopicRecord,
    RemoveUserScramCredentialRecord,
    TopicRecord,
    UnfenceBrokerRecord,
    UnregisterBrokerRecord,
    UnregisterControllerRecord,
    UserScramCredentialRecord,
    ZkMigrationStateRecord,
)
from ottla.common.protocol.internal.metadata_records import EntityData as QuotaEntityData
from ottla.common.protocol.schema import Message as MetadataRecord
from ottla.server.broker.metadata import features

__all__ = [
    "AbortTransactionRecord",
    "AccessControlEntryRecord",
    "BeginTransactionRecord",
    "BrokerEndpoint",
    "BrokerFeature",
    "BrokerRegistrationChangeRecord",
    "ClearElrRecord",
    "ClientQuotaRecord",
    "ConfigRecord",
    "DelegationTokenRecord",
    "EndTransactionRecord",
    "FeatureLevelRecord",
    "FenceBrokerRecord",
    "MetadataRecord",
    "NoOpRecord",
    "PartitionChangeRecord",
    "PartitionRecord",
    "ProducerIdsRecord",
    "QuotaEntityData",
    "RawRecord",
    "RegisterBrokerRecord",
    "RegisterControllerRecord",
    "RemoveAccessControlEntryRecord",
    "RemoveDelegationTokenRecord",
    "RemoveTopicRecord",
    "RemoveUserScramCredentialRecord",
    "TopicRecord",
    "UnfenceBrokerRecord",
    "UnregisterBrokerRecord",
    "UnregisterControllerRecord",
    "UserScramCredentialRecord",
    "ZkMigrationStateRecord",
    "decode_metadata_record",
    "encode_record",
]


_PARTITION_DIRECTORIES: Final = 1
_BROKER_DIRECTORIES: Final = 3


def encode_record(record: MetadataRecord, metadata_version: int) -> bytes:
    """Encode a record in the newest version that `metadata_version` allows.

    As in Kafka, log directories are omitted in versions that lack them.
    """
    version = _record_version(record, metadata_version)
    if isinstance(record, PartitionRecord) and version < _PARTITION_DIRECTORIES:
        record = copy(record)
        record.directories = []
    elif isinstance(record, RegisterBrokerRecord) and version < _BROKER_DIRECTORIES:
        record = copy(record)
        record.log_dirs = []
    return encode_metadata_record(record, version)


def _record_version(record: MetadataRecord, metadata_version: int) -> int:
    if isinstance(record, PartitionRecord | PartitionChangeRecord):
        return features.partition_version(metadata_version)
    if isinstance(record, RegisterBrokerRecord):
        return features.register_broker_version(metadata_version)
    if isinstance(record, BrokerRegistrationChangeRecord):
        return features.registration_change_version(record.in_controlled_shutdown != 0)
    return 0
