"""Fails a command that reads to the end, if an open transaction has hidden records from it."""

from ottla.client.consumer.consumer import Consumer, core_of
from ottla.client.consumer.open_transactions import Offsets, describe_blocked, wait_for_transactions, written_ends
from ottla.common.inputs.doubts import doubt


async def lasting_transactions(consumer: Consumer, until_ms: int | None = None) -> Offsets:
    """Return the offsets at which lasting transactions block the assigned partitions, before their ends or that time.

    The consumer then neither waits for them again nor warns of them.
    """
    core = core_of(consumer)
    if not core.fetcher.open_transactions.is_watching:
        return {}
    core.fetcher.open_transactions.is_watching = False
    return await wait_for_transactions(core.cluster, await written_ends(core.cluster, consumer.assignment, until_ms))


def check_unblocked(blocked: Offsets) -> None:
    """Doubt a read that ends at open transactions."""
    if blocked:
        doubt(describe_blocked(blocked))
