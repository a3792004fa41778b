"""The offsets of a topic's partitions, on Ottla or Kafka."""

from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.model import LATEST_TIMESTAMP, TopicPartition


def offsets(address, *topics, at=LATEST_TIMESTAMP):
    """Return the end offsets of the partitions that exist and have a leader."""
    with Admin(address) as admin:
        found = [topic for topic in admin.list_topics() if topic.name in topics]
        keys = [TopicPartition(topic.name, one.partition) for topic in found for one in topic.partitions]
        listed = admin.list_offsets(dict.fromkeys(keys, at))
    return {key: one.offset for key, one in listed.items() if not isinstance(one, KafkaError)}
