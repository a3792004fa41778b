"""What a reader of committed records does when an open transaction holds it back.

A broker hands out no record from the first one of an open transaction on, even if other producers have written it. To
the reader, that looks like an idle partition. Most transactions end within moments, so only a lasting one is reported.

A read to the end must not take such a place for the end, or it would succeed without the committed records behind it.
So its ends are those of everything that was written at its start. It waits for a transaction below these ends, and
fails after `api_timeout_ms`. A transaction that begins later lies beyond them, so a busy topic delays no read for long.

A read of a range waits first, with `wait_for_transactions`, since the range may be counted from the end. A consumer
waits while it polls, because a member must follow rebalances, and the transaction may be that of its own `transform`.
"""

import asyncio
import math
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ottla.client.consumer.subscription import PartitionState
from ottla.client.network.cluster import Cluster
from ottla.client.requests.list_offsets import require_offsets
from ottla.client.runtime.logs import client_logger
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition

LASTING_SECONDS: Final = 3.0
"""A wait is reported after this long."""
CHECK_SECONDS: Final = 0.1
REPEAT_SECONDS: Final = 60.0
"""The time between reports, because one transaction can hold thousands of partitions back."""

_log = client_logger(__name__)

type Offsets = Mapping[TopicPartition, int]


async def written_ends(cluster: Cluster, partitions: Collection[TopicPartition], until_ms: int | None) -> Offsets:
    """Return where a read to the end, or up to the time `until_ms`, would stop if no transaction were open."""
    uncommitted = IsolationLevel.READ_UNCOMMITTED
    ends = await require_offsets(cluster, dict.fromkeys(partitions, LATEST_TIMESTAMP), uncommitted)
    if until_ms is not None:
        found = await require_offsets(cluster, dict.fromkeys(partitions, until_ms), uncommitted)
        ends |= {partition: result for partition, result in found.items() if result.offset >= 0}
    return {partition: end.offset for partition, end in ends.items()}


async def transactions_below(cluster: Cluster, ends: Offsets) -> Offsets:
    """Return where each partition's oldest open transaction begins, if that is below its end."""
    stable = await require_offsets(cluster, dict.fromkeys(ends, LATEST_TIMESTAMP), IsolationLevel.READ_COMMITTED)
    return {partition: found.offset for partition, found in stable.items() if found.offset < ends[partition]}


async def wait_for_transactions(cluster: Cluster, ends: Offsets, seconds: float | None = None) -> Offsets:
    """Wait until no transaction is open below `ends`, by default for up to `api_timeout_ms`. Return those that are."""
    loop = asyncio.get_running_loop()
    began, reported_at = loop.time(), -math.inf
    deadline = cluster.deadline() if seconds is None else began + seconds
    while (blocked := await transactions_below(cluster, ends)) and (now := loop.time()) < deadline:
        if _is_worth_reporting(now, began, reported_at):
            reported_at = now
            _report(*min(blocked.items()), now - began)
        ends = {partition: ends[partition] for partition in blocked}
        await asyncio.sleep(CHECK_SECONDS)
    return blocked


def describe_blocked(blocked: Offsets) -> str:
    """Explain why a read fails at these transactions, and how to go on."""
    partition, offset = min(blocked.items())
    others = f" ({len(blocked)} partitions are affected)" if len(blocked) > 1 else ""
    return (
        f"{partition} has an open transaction at offset {offset}, which hides the records after it{others}; try again, "
        "wait longer with default.api.timeout.ms, or find its producer with `ottla transactions list`"
    )


class _Wait(NamedTuple):
    """Where a partition is held back, and the loop times of the first and the last fetch that have shown it."""

    offset: int
    began: float
    confirmed_at: float


class OpenTransactions:
    """The waits of one consumer."""

    def __init__(self, cluster: Cluster, isolation_level: IsolationLevel) -> None:
        self._cluster = cluster
        self.is_watching = isolation_level is IsolationLevel.READ_COMMITTED
        """Turned off by a reader that deals with open transactions itself."""
        self._waits: dict[TopicPartition, _Wait] = {}
        self._reported_at = -math.inf

    def note_no_records(self, state: PartitionState) -> None:
        """Note that a fetch has brought no record of this partition, and report a long wait."""
        offset = state.last_stable_offset
        if not self.is_watching or not 0 <= offset <= state.fetch_offset < state.high_watermark:
            return
        now = self._cluster.loop_guard.now()
        earlier = self._waits.get(state.partition)
        began = earlier.began if earlier is not None and earlier.offset == offset else now
        self._waits[state.partition] = _Wait(offset, began, now)
        if _is_worth_reporting(now, began, self._reported_at):
            self._reported_at = now
            _report(state.partition, offset, now - began)

    async def hidden_ends(self, partitions: Collection[TopicPartition], until_ms: int | None) -> Offsets:
        """Return the ends of a read that lie behind an open transaction. The read gets the full time to wait."""
        if not self.is_watching:
            return {}
        for partition in partitions:
            self._waits.pop(partition, None)
        ends = await written_ends(self._cluster, partitions, until_ms)
        return {partition: ends[partition] for partition in await transactions_below(self._cluster, ends)}

    def is_overdue(self, state: PartitionState) -> bool:
        """Return whether one transaction has held a partition back for `api_timeout_ms`, and still does."""
        wait = self._waits.get(state.partition)
        if wait is None or wait.offset != state.last_stable_offset:
            return False
        return wait.confirmed_at - wait.began >= self._cluster.api_timeout_ms / 1000


def _is_worth_reporting(now: float, began: float, reported_at: float) -> bool:
    return now - began >= LASTING_SECONDS and now - reported_at >= REPEAT_SECONDS


def _report(partition: TopicPartition, offset: int, seconds: float) -> None:
    _log.warning(
        "%s has an open transaction at offset %d: this reader has waited %d s for it to end; "
        "`ottla transactions list` shows its producer",
        *(partition, offset, seconds),
    )
