"""Typed asyncio producer, consumer and admin client for any Kafka-compatible cluster.

    from ottla.client import Admin, Consumer, Producer

`ottla.client.sync` has blocking equivalents. Cluster errors are `ottla.errors.KafkaError`s with Kafka's `name` and
`code`; those raised by the client itself are in `ottla.client.errors`. Names are imported lazily to keep startup fast.
"""

from ottla.model import IsolationLevel, TopicPartition
lazy from ottla.client.admin.admin import Admin
lazy from ottla.client.config.properties import ClientProperties
lazy from ottla.client.consumer.consumer import Consumer
lazy from ottla.client.consumer.fetch_settings import FetchSettings
lazy from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord
lazy from ottla.client.consumer.status import ConsumerPartitionStatus, ConsumerStatus
lazy from ottla.client.group.membership import GroupSettings, RebalanceListener
lazy from ottla.client.group.offsets import GroupMetadata, MemberIdentity, OffsetAndMetadata
lazy from ottla.client.network.cluster_settings import ClusterSettings
lazy from ottla.client.network.connection_settings import ConnectionSettings
lazy from ottla.client.network.metadata import BrokerAddress, PartitionInfo, TopicInfo
lazy from ottla.client.partitioner import Partitioner
lazy from ottla.client.producer.delivery import Delivery
lazy from ottla.client.producer.new_record import NewRecord
lazy from ottla.client.producer.producer import Producer, ProducerSettings
lazy from ottla.client.producer.results import RecordMetadata, Written
lazy from ottla.client.requests.list_offsets import OffsetAndTimestamp
lazy from ottla.client.serializers import Deserializer, Serializer
lazy from ottla.client.share.consumer import ShareConsumer
lazy from ottla.client.share.records import ShareRecord
lazy from ottla.client.sync.metrics import ConsumerCollector
lazy from ottla.client.view.view import TableView
lazy from ottla.client.worker.batched import Batched
lazy from ottla.client.worker.failures import FailedRecord, Retry, Skip
lazy from ottla.client.worker.letters.policy import DeadLetters, ReplayResult
lazy from ottla.common.records.record import Headers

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
    "Headers",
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
    "TableView",
    "TopicInfo",
    "TopicPartition",
    "Written",
]
