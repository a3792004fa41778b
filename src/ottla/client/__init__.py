"""Typed asyncio producer, consumer and admin client for any Kafka-compatible cluster.

    from ottla.client import Admin, Consumer, Producer

`ottla.client.sync` has blocking equivalents. Cluster errors are `ottla.errors.KafkaError`s with Kafka's `name` and
`code`; those raised by the client itself are in `ottla.client.errors`. Names are imported lazily to keep startup fast.
"""

from typing import TYPE_CHECKING, Final

from ottla.lazy_exports import lazy_exports
from ottla.model import IsolationLevel, TopicPartition

if TYPE_CHECKING:
    from ottla.client.admin.admin import Admin
    from ottla.client.config.properties import ClientProperties
    from ottla.client.consumer.consumer import Consumer
    from ottla.client.consumer.fetch_settings import FetchSettings
    from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord
    from ottla.client.consumer.status import ConsumerPartitionStatus, ConsumerStatus
    from ottla.client.group.membership import GroupSettings, RebalanceListener
    from ottla.client.group.offsets import GroupMetadata, MemberIdentity, OffsetAndMetadata
    from ottla.client.network.cluster_settings import ClusterSettings
    from ottla.client.network.connection_settings import ConnectionSettings
    from ottla.client.network.metadata import BrokerAddress, PartitionInfo, TopicInfo
    from ottla.client.partitioner import Partitioner
    from ottla.client.producer.delivery import Delivery, RecordMetadata, Written
    from ottla.client.producer.new_record import NewRecord
    from ottla.client.producer.producer import Producer, ProducerSettings
    from ottla.client.requests.list_offsets import OffsetAndTimestamp
    from ottla.client.serializers import Deserializer, Serializer
    from ottla.client.share.consumer import ShareConsumer
    from ottla.client.share.records import ShareRecord
    from ottla.client.sync.metrics import ConsumerCollector
    from ottla.client.worker.batched import Batched
    from ottla.client.worker.failures import FailedRecord, Retry, Skip
    from ottla.client.worker.letters.policy import DeadLetters, ReplayResult

__all__ = [
    "Admin",
    "Batched",
    "BrokerAddress",
    "ClientProperties",
    "ClusterSettings",
    "ConnectionSettings",
    "Consumer",
    "ConsumerBatch",
    "ConsumerCollector",
    "ConsumerPartitionStatus",
    "ConsumerRecord",
    "ConsumerStatus",
    "DeadLetters",
    "Delivery",
    "Deserializer",
    "FailedRecord",
    "FetchSettings",
    "GroupMetadata",
    "GroupSettings",
    "IsolationLevel",
    "MemberIdentity",
    "NewRecord",
    "OffsetAndMetadata",
    "OffsetAndTimestamp",
    "PartitionInfo",
    "Partitioner",
    "Producer",
    "ProducerSettings",
    "RebalanceListener",
    "RecordMetadata",
    "ReplayResult",
    "Retry",
    "Serializer",
    "ShareConsumer",
    "ShareRecord",
    "Skip",
    "TopicInfo",
    "TopicPartition",
    "Written",
]

_MODULES: Final = {
    "Admin": "admin.admin",
    "Batched": "worker.batched",
    "BrokerAddress": "network.metadata",
    "ClientProperties": "config.properties",
    "ClusterSettings": "network.cluster_settings",
    "ConnectionSettings": "network.connection_settings",
    "Consumer": "consumer.consumer",
    "ConsumerBatch": "consumer.records",
    "ConsumerCollector": "sync.metrics",
    "ConsumerPartitionStatus": "consumer.status",
    "ConsumerRecord": "consumer.records",
    "ConsumerStatus": "consumer.status",
    "DeadLetters": "worker.letters.policy",
    "Delivery": "producer.delivery",
    "Deserializer": "serializers",
    "FailedRecord": "worker.failures",
    "FetchSettings": "consumer.fetch_settings",
    "GroupMetadata": "group.offsets",
    "GroupSettings": "group.membership",
    "MemberIdentity": "group.offsets",
    "NewRecord": "producer.new_record",
    "OffsetAndMetadata": "group.offsets",
    "OffsetAndTimestamp": "requests.list_offsets",
    "PartitionInfo": "network.metadata",
    "Partitioner": "partitioner",
    "Producer": "producer.producer",
    "ProducerSettings": "producer.producer",
    "RebalanceListener": "group.membership",
    "RecordMetadata": "producer.delivery",
    "ReplayResult": "worker.letters.policy",
    "Retry": "worker.failures",
    "Serializer": "serializers",
    "ShareConsumer": "share.consumer",
    "ShareRecord": "share.records",
    "Skip": "worker.failures",
    "TopicInfo": "network.metadata",
    "Written": "producer.delivery",
}

__getattr__ = lazy_exports(__name__, _MODULES)
