"""Records for a group, and waits for its progress."""

from confluent_kafka import Producer

from tests.interop.brokers import Broker
from tests.interop.groups.members import WAIT_SECONDS, MemberProcess, share, wait_for_group

PARTITIONS = 6
SETTINGS = (
    "group.min.session.timeout.ms=500",
    "group.initial.rebalance.delay.ms=200",
    "offsets.topic.num.partitions=8",
    f"num.partitions={PARTITIONS}",
)


def produce(broker: Broker, topic: str, count: int, start: int = 0) -> set[str]:
    """Produce so many records, to all partitions in turn; returns their values."""
    producer = Producer({"bootstrap.servers": broker.address})
    made = {f"value-{number}": number % PARTITIONS for number in range(start, start + count)}
    for value, partition in made.items():
        producer.produce(topic, value.encode(), partition=partition)
    assert producer.flush(WAIT_SECONDS) == 0
    return set(made)


def values(*members: MemberProcess) -> list[str]:
    return [value for member in members for _, _, value in member.records]


def wait_for_records(wanted: set[str], *members: MemberProcess) -> None:
    wait_for_group(lambda: wanted <= set(values(*members)), members, f"{len(wanted)} records are read")


def wait_for_commits(count: int, *members: MemberProcess) -> None:
    """Wait until the offsets that members committed make so many records."""

    def is_so() -> bool:
        newest: dict[int, int] = {}
        for member in members:
            for partition, offset in member.committed.items():
                newest[partition] = max(newest.get(partition, 0), offset)
        return sum(newest.values()) >= count

    wait_for_group(is_so, members, f"{count} records are committed")


def wait_for_share(*members: MemberProcess) -> None:
    wait_for_group(lambda: share(members, PARTITIONS), members, "the partitions are shared out")
