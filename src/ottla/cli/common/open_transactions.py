"""Fails a command that reads to the end, if an open transaction has hidden records from it."""

from __future__ import annotations

from ottla.client.consumer.consumer import Consumer, core_of
from ottla.client.consumer.open_transactions import describe_blocked, lasting_transactions
from ottla.inputs.doubts import doubt
from ottla.model import TopicPartition


async def wait_for_transactions(consumer: Consumer, until_ms: int | None = None) -> dict[TopicPartition, int]:
    """Return the offsets at which lasting transactions block the assigned partitions, before their ends or that time.

    The consumer then neither waits for them again nor warns of them.
    """
    core = core_of(consumer)
    if not core.fetcher.open_transactions.is_watching:
        return {}
    core.fetcher.open_transactions.is_watching = False
    return await lasting_transactions(core.cluster, consumer.assignment, until_ms)


def check_unblocked(blocked: dict[TopicPartition, int]) -> None:
    """Doubt a read that ends at open transactions."""
    if blocked:
        doubt(f"{describe_blocked(blocked)}; try again later, or see `ottla transactions list`")
