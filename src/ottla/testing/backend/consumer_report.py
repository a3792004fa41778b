"""Describes the consumers in a report. It states facts, and leaves the cause of a failure to the reader."""

from contextlib import suppress
from typing import Final

from ottla.common.clock import real_monotonic
from ottla.common.protocol.apis import API, ApiKey
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.testing.backend.consumer_log import Consumer, ConsumerLog, Progress
from ottla.testing.backend.error_log import quoted
from ottla.testing.backend.topics import describe_offsets, read_batches

MAX_PARTITIONS: Final = 12
_COMMITS: Final[dict[int, str]] = {
    ApiKey.OFFSET_COMMIT: "last commit {}",
    ApiKey.TXN_OFFSET_COMMIT: "last commit {} (in a transaction)",
    ApiKey.SHARE_ACKNOWLEDGE: "acknowledged up to {}",
}


def describe_consumers(log: ConsumerLog, broker: Broker) -> list[str]:
    """Return a text for each consumer, with one line about itself and one for each of its partitions."""
    return [_describe_consumer(consumer, broker) for consumer in log.consumers()]


def _describe_consumer(consumer: Consumer, broker: Broker) -> str:
    title = f"client {quoted(consumer.client_id)}"
    if consumer.group_id is not None:
        title += f" in group {quoted(consumer.group_id)}"
    seconds = real_monotonic() - consumer.last_request_at
    facts = [f"last request {seconds:.1f} s ago ({API[consumer.last_api].name})"]
    if consumer.has_left(broker):
        facts.append("no longer a member")
    if not consumer.connections:
        facts.append("disconnected")
    if not consumer.partitions:
        facts.append("no partitions")
    lines = [f"{title}: {', '.join(facts)}"]
    for partition in sorted(consumer.partitions)[:MAX_PARTITIONS]:
        lines.append(f"  {_describe_partition(partition, consumer.partitions[partition], broker)}")
    if len(consumer.partitions) > MAX_PARTITIONS:
        lines.append(f"  and {len(consumer.partitions) - MAX_PARTITIONS} more partitions")
    return "\n".join(lines)


def _describe_partition(name: TopicPartition, progress: Progress, broker: Broker) -> str:
    title, fetched_to = quoted(str(name)), progress.fetch_offset
    with suppress(KafkaError):  # the topic or the records may have been deleted
        partition = broker.partition(*name)
        title = f"{name}, offsets {describe_offsets(partition)}"
        if progress.fetched_bytes and (batches := read_batches(partition, fetched_to, progress.fetched_bytes)):
            fetched_to = batches[-1].next_offset
    reading = "nothing fetched"
    if progress.started_at is not None:
        reading = f"started at {progress.started_at}, fetched up to {fetched_to}"
    commit = "no commit" if progress.committed is None else _COMMITS[progress.commit_api].format(progress.committed)
    return f"{title}: {reading}, {commit}"
