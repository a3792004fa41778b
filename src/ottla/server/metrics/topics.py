"""Metrics of topics and partitions. Each broker reports the partitions that it leads."""

from typing import Final

from ottla.errors import KafkaError, KafkaStorageError
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.metrics.scrape import Family, Scrape

_TOPIC: Final = ("topic",)
_PARTITION: Final = ("topic", "partition")
PARTITIONS: Final = Family("kafka_topic_partitions", "Partitions that this broker leads.", _TOPIC)
END_OFFSET: Final = Family("kafka_topic_partition_current_offset", "The high watermark.", _PARTITION)
START_OFFSET: Final = Family("kafka_topic_partition_oldest_offset", "The log start offset.", _PARTITION)
SIZE: Final = Family("ottla_topic_size_bytes", "Size of the log segments.", _TOPIC)
RECORDS_IN: Final = Family("ottla_topic_produced_records_total", "Records appended by producers.", _TOPIC)
BYTES_IN: Final = Family("ottla_topic_produced_bytes_total", "Batch bytes appended by producers.", _TOPIC)
BYTES_OUT: Final = Family("ottla_topic_fetched_bytes_total", "Batch bytes returned by Fetch and ShareFetch.", _TOPIC)
OFFLINE: Final = Family("ottla_offline_partitions", "Partitions that cannot be read or cannot be written.")


async def collect_topics(scrape: Scrape, broker: Broker) -> list[Partition]:
    """Returns the partitions whose last stable offset is below the high watermark.

    Mirrors are left out, because the coordinators of their transactions are in the source.
    """
    unstable = []
    offline = set()
    for name in list(broker.image.topic_names()):
        partitions = list(broker.partitions_of(name))
        led = size_bytes = 0
        for number, partition in enumerate(partitions):
            await scrape.pause()
            try:
                partition.check_leader()
                led += 1
                offsets = partition.offsets()
                size_bytes += partition.size_bytes()
            except KafkaStorageError:
                offline.add(partition.topic_partition)
            except KafkaError:  # it has another leader, or was deleted meanwhile
                continue
            else:
                if offsets.last_stable_offset < offsets.high_watermark and partition.mirror is None:
                    unstable.append(partition)
                scrape.add(END_OFFSET, offsets.high_watermark, name, str(number))
                scrape.add(START_OFFSET, offsets.log_start_offset, name, str(number))
        scrape.add(PARTITIONS, led, name)
        scrape.add(SIZE, size_bytes, name)
        scrape.add(RECORDS_IN, sum(partition.produced_records for partition in partitions), name)
        scrape.add(BYTES_IN, sum(partition.produced_bytes for partition in partitions), name)
        scrape.add(BYTES_OUT, sum(partition.fetched_bytes for partition in partitions), name)
    scrape.add(OFFLINE, len(offline | broker.health.offline_partitions()))
    return unstable
