"""Runs one point: brokers as processes, and confluent-kafka clients with default settings.

It uses only the brokers' command line and tables, so the variable OTTLA can name the program of another release.
"""

import math
import os
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.server.cluster.brokers import Cluster
from tests.server.cluster.degraded.services import SlowCommits, SlowLink
from tests.support.polling import wait_until

PARTITIONS = 2
LARGE_BYTES = 300_000
"""A record of this size goes to the store."""
HISTORY_RECORDS = 8
LOAD = 0.4
"""The share of the slowest link that the large records of both producers take."""
TICK_SECONDS = 0.2
WAIT_SECONDS = 90
_LEASES = "select id from ottla.lease where not fenced"


class Outcome(NamedTuple):
    """`acknowledged` and `replayed` count only what happened while the degradation lasted."""

    sent: int
    acknowledged: int
    replayed: int
    failed: int
    lost: int
    duplicates: int
    ended_leases: int

    @property
    def harm(self):
        return {
            name: count for name in ("failed", "lost", "duplicates", "ended_leases") if (count := getattr(self, name))
        }


class Writer:
    """Sends numbered records to a topic of its own."""

    def __init__(self, client, topic, settings):
        self.topic, self.producer = topic, Producer(client | settings)
        self.sent, self.failed, self.acknowledged = 0, 0, set()

    def send(self, size_bytes):
        key, partition = str(self.sent), self.sent % PARTITIONS
        self.producer.produce(self.topic, os.urandom(size_bytes), key, partition, on_delivery=self._on_delivery)
        self.sent += 1
        self.producer.poll(0)

    def fill(self, count, size_bytes):
        for _ in range(count):
            self.send(size_bytes)
            assert not self.producer.flush(WAIT_SECONDS)

    def _on_delivery(self, error, record):
        if error is None:
            self.acknowledged.add(record.key())
        else:
            self.failed += 1


class Site:
    """A cluster whose links all pass through a `SlowLink`. Brokers share those to the database and the store."""

    def __init__(self, cleanup, folder, postgres, seaweedfs, point):
        self.postgres, self.url = postgres, postgres.create_database()
        cleanup.callback(postgres.drop_database, self.url)
        self.database_link = cleanup.enter_context(SlowLink(postgres.port))
        self.store_link = cleanup.enter_context(SlowLink(seaweedfs.port if seaweedfs else 0))
        self.client_links = [cleanup.enter_context(SlowLink(0)) for _ in range(point.brokers)]
        store = seaweedfs.create_store() if seaweedfs else "database"
        addresses = [f"127.0.0.1:{link.port}" for link in self.client_links]

        def settings_of(node_id):
            is_direct = point.has_healthy_peers and node_id > 0
            return [
                f"advertised.listeners=PLAINTEXT://{addresses[node_id]}",
                f"ottla.cluster.database={self.url if is_direct else self.database_link.route(self.url)}",
                f"ottla.cluster.store={store if is_direct else self.store_link.route(store)}",
            ]

        services = {"ottla.cluster.lease.ms": point.lease_ms}
        self.cluster = Cluster(folder, services, node_ids=range(point.brokers), settings_of=settings_of)
        for link, node in zip(self.client_links, self.cluster.nodes, strict=True):
            link.target_port = int(node.address.rpartition(":")[2])
        self.cluster.start()
        cleanup.callback(self.cluster.destroy)
        self.commits = SlowCommits(postgres, self.url)
        self.client = {"bootstrap.servers": ",".join(addresses), "log_level": 0}

    def sql(self, statement):
        return self.postgres.sql(statement, self.url)

    def create_topics(self, *names):
        admin = AdminClient(self.client)
        topics = [NewTopic(name, PARTITIONS, 1, config={"segment.bytes": str(1 << 20)}) for name in names]
        for creation in admin.create_topics(topics).values():
            creation.result()

    def write_history(self):
        """Leave sealed segments that no broker has in its cache."""
        Writer(self.client, "history", {}).fill(HISTORY_RECORDS, LARGE_BYTES)
        wait_until(lambda: int(self.sql("select count(*) from ottla.segment")) >= PARTITIONS, "sealed segments")
        self.cluster.stop()
        self.cluster.start()

    def reader_of(self, topic):
        settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer(self.client | settings)
        consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
        return closing(consumer)

    def read_keys(self, topic):
        keys, unfinished = Counter(), set(range(PARTITIONS))
        with self.reader_of(topic) as reader:
            while unfinished:
                record = reader.poll(WAIT_SECONDS)
                assert record is not None, f"{topic} cannot be read"
                if record.error() is None:
                    keys[record.key()] += 1
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(record.partition())
        return keys

    @contextmanager
    def degraded(self, point):
        self._apply(point)
        try:
            yield
        finally:
            self._apply(type(point)())

    def _apply(self, point):
        self.commits.take(point.commit_seconds)
        self.commits.stall(point.stall_seconds)
        self.database_link.bytes_per_second = point.database_bandwidth
        self.store_link.bytes_per_second = point.store_bandwidth
        self.store_link.latency_seconds = point.store_seconds
        self.store_link.error_rate = point.store_error_rate
        for link in self.client_links:
            link.bytes_per_second = point.client_bandwidth


def run_point(folder, postgres, seaweedfs, point):
    """Return the outcome, and leave the brokers' logs in the folder. `seaweedfs` is needed only for the store s3."""
    with ExitStack() as cleanup:
        site = Site(cleanup, folder, postgres, seaweedfs if point.store == "s3" else None, point)
        site.create_topics("history", "plain", "idempotent")
        site.write_history()
        writers = [Writer(site.client, "plain", {}), Writer(site.client, "idempotent", {"enable.idempotence": True})]
        for writer in writers:
            writer.fill(PARTITIONS, 10)
        leases = set(site.sql(_LEASES).split())
        with site.degraded(point), site.reader_of("history") as reader:
            replayed = _apply_load(point, writers, reader)
            acknowledged = sum(len(writer.acknowledged) - PARTITIONS for writer in writers)
        unfinished = sum(writer.producer.flush(WAIT_SECONDS) for writer in writers)
        stored = {writer: site.read_keys(writer.topic) for writer in writers}
        assert "Traceback" not in site.cluster.printed, site.cluster.printed
        return Outcome(
            sent=sum(writer.sent - PARTITIONS for writer in writers),
            acknowledged=acknowledged,
            replayed=replayed,
            failed=unfinished + sum(writer.failed for writer in writers),
            lost=sum(len(writer.acknowledged - keys.keys()) for writer, keys in stored.items()),
            duplicates=sum(keys.total() - len(keys) for keys in stored.values()),
            ended_leases=len(leases - set(site.sql(_LEASES).split())),
        )


def _apply_load(point, writers, reader):
    """Send small records steadily and large ones at intervals. Returns how many old records were read meanwhile."""
    bandwidths = (point.database_bandwidth, point.store_bandwidth, point.client_bandwidth)
    slowest = min(filter(None, bandwidths), default=math.inf)
    large_every_seconds = max(len(writers) * LARGE_BYTES / (LOAD * slowest), 5)
    large_at, replayed = time.monotonic(), 0
    deadline = large_at + point.seconds
    while time.monotonic() < deadline:
        is_large = time.monotonic() >= large_at
        if is_large:
            large_at += large_every_seconds
        for writer in writers:
            writer.send(LARGE_BYTES if is_large else 10)
        replayed += sum(record.error() is None for record in reader.consume(100, TICK_SECONDS))
    return replayed
