"""Tells the user when an open transaction holds a reader of committed records back.

A broker hands out no record from the first one of an open transaction on, even if other producers have written it. To
the reader, that looks like an idle partition. Most transactions end within moments, so only a lasting one is reported.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection
from typing import Final

from ottla.client.consumer.subscription import PartitionState
from ottla.client.network.cluster import Cluster
from ottla.client.requests.list_offsets import require_offsets
from ottla.client.requests.positions import describe_open_transaction
from ottla.client.runtime.logs import client_logger
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition

END_WAIT_SECONDS: Final = 2.0
"""How long a read that stops at the end waits for the transactions that are open at its start."""
LASTING_SECONDS: Final = 3.0
"""A wait is reported after this long. It is the longer time, so that a read to the end gets only one report."""
CHECK_SECONDS: Final = 0.1
REPEAT_SECONDS: Final = 60.0
"""The time between reports, because one transaction can hold thousands of partitions back."""

_log = client_logger(__name__)


async def lasting_transactions(
    cluster: Cluster, partitions: Collection[TopicPartition], until_ms: int | None = None
) -> dict[TopicPartition, int]:
    """Wait briefly for the transactions that hide records up to the present end, or up to the time `until_ms`.

    Returns the offsets of those that are still open. Later ones do not count, or a busy topic would always have one.
    """
    written = await require_offsets(
        cluster, dict.fromkeys(partitions, LATEST_TIMESTAMP), IsolationLevel.READ_UNCOMMITTED
    )
    if until_ms is not None:
        found = await require_offsets(cluster, dict.fromkeys(partitions, until_ms), IsolationLevel.READ_UNCOMMITTED)
        written |= {partition: result for partition, result in found.items() if result.offset >= 0}
    loop = asyncio.get_running_loop()
    deadline = loop.time() + END_WAIT_SECONDS
    while True:
        latest = dict.fromkeys(partitions, LATEST_TIMESTAMP)
        stable = await require_offsets(cluster, latest, IsolationLevel.READ_COMMITTED)
        blocked = {key: end.offset for key, end in stable.items() if end.offset < written[key].offset}
        if not blocked or loop.time() >= deadline:
            return blocked
        partitions = blocked
        await asyncio.sleep(CHECK_SECONDS)


class OpenTransactions:
    """The reports of one consumer."""

    def __init__(self, cluster: Cluster, isolation_level: IsolationLevel) -> None:
        self._cluster = cluster
        self.is_watching = isolation_level is IsolationLevel.READ_COMMITTED
        """Turned off by a reader that deals with open transactions itself."""
        self._waits: dict[TopicPartition, tuple[int, float]] = {}
        """The offset at which each partition was last held back, and the loop time at which that began."""
        self._reported_at = -math.inf

    def note_no_records(self, state: PartitionState) -> None:
        """Note that a fetch has brought no record of this partition, and report a long wait."""
        offset = state.last_stable_offset
        if not self.is_watching or not 0 <= offset <= state.fetch_offset < state.high_watermark:
            return
        now = self._cluster.loop_guard.now()
        known_offset, since = self._waits.get(state.partition, (None, now))
        if known_offset != offset:
            self._waits[state.partition] = offset, now
        elif now - since >= LASTING_SECONDS and now - self._reported_at >= REPEAT_SECONDS:
            self._reported_at = now
            _log.warning(
                "%s has an open transaction at offset %d: this reader has waited %d s for it to end; "
                "`ottla transactions list` shows its producer",
                *(state.partition, offset, now - since),
            )

    async def wait_before_end(self, partitions: Collection[TopicPartition], until_ms: int | None) -> None:
        """Give open transactions a moment to end before a read's end is fixed, and report those that cut it short."""
        if not self.is_watching:
            return
        blocked = await lasting_transactions(self._cluster, partitions, until_ms)
        if blocked:
            self._reported_at = self._cluster.loop_guard.now()
            _log.warning("%s", describe_blocked(blocked))


def describe_blocked(blocked: dict[TopicPartition, int]) -> str:
    """Explain a result of `lasting_transactions` that is not empty."""
    first = min(blocked)
    others = f"; {len(blocked)} partitions are affected" if len(blocked) > 1 else ""
    return describe_open_transaction(first, blocked[first]) + others
