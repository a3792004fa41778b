"""Metrics of open and hanging transactions."""

from contextlib import suppress
from typing import Final

from ottla.errors import KafkaError
from ottla.model import TRANSACTION_TOPIC, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.partition import Partition
from ottla.server.broker.transactions.state import Status, Transaction
from ottla.server.metrics.scrape import Family, Scrape

OPEN: Final = Family("ottla_open_transactions", "Transactions that are ongoing or being completed.")
AGE: Final = Family("ottla_oldest_transaction_age_seconds", "Age of the oldest open transaction.")
HANGING: Final = Family("ottla_hanging_transactions", "Partitions that are blocked by a hanging transaction.")

LATE_SECONDS: Final = 300
"""The time that a coordinator gets to abort a transaction after the longest timeout, as in Kafka."""


class TransactionMetrics:
    """A transaction hangs if it is open in a partition, but unknown to the coordinators or past every timeout.

    A broker that has loaded only some of the coordinator shards uses the second criterion alone.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._blocked_since: dict[tuple[Partition, int], float] = {}
        """When a scrape first found a partition's last stable offset at this value, below the high watermark."""

    def collect(self, scrape: Scrape, unstable: list[Partition]) -> None:
        """`unstable` had open transactions a moment ago. Never pauses, so that partitions and coordinators agree."""
        broker = self._broker
        is_unused = broker.find_topic(TRANSACTION_TOPIC) is None
        started = broker.coordinators.started().get(TRANSACTION_TOPIC)
        shards = () if started is None else started.loaded()
        transactions = [transaction for shard in shards for transaction in shard.open_transactions()]
        now_ms = broker.clock.wall_ms()
        oldest_ms = min((one.started_ms for one in transactions if 0 <= one.started_ms < now_ms), default=now_ms)
        scrape.add(OPEN, len(transactions))
        scrape.add(AGE, (now_ms - oldest_ms) / 1000)
        sees_all = is_unused or (started is not None and len(shards) == started.partition_count)
        scrape.add(HANGING, self._count_hanging(unstable, transactions, sees_all=sees_all))

    def _count_hanging(self, unstable: list[Partition], transactions: list[Transaction], *, sees_all: bool) -> int:
        tracked: dict[TopicPartition, list[Transaction]] = {}
        for transaction in transactions:
            for name in transaction.partitions:
                tracked.setdefault(name, []).append(transaction)
        now, count = self._broker.clock.monotonic(), 0
        late_before = now - self._broker.config.integer("transaction.max.timeout.ms") / 1000 - LATE_SECONDS
        previous, self._blocked_since = self._blocked_since, {}
        for partition in unstable:
            with suppress(KafkaError):  # it was deleted or has another leader by now
                offsets = partition.offsets()
                if offsets.last_stable_offset < offsets.high_watermark:
                    key = (partition, offsets.last_stable_offset)
                    self._blocked_since[key] = previous.get(key, now)
                    is_tracked = not sees_all or any(
                        _may_block(one, *key) for one in tracked.get(partition.topic_partition, ())
                    )
                    count += self._blocked_since[key] < late_before or not is_tracked
        return count


def _may_block(transaction: Transaction, partition: Partition, last_stable_offset: int) -> bool:
    producer = partition.find_producer(transaction.producer_id)
    if producer is None:
        return False
    if producer.txn_first_offset < 0:  # its marker may be waiting for a flush
        return transaction.status is not Status.ONGOING
    return producer.txn_first_offset <= last_stable_offset
