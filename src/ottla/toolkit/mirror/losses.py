"""Decides whether a promotion's source is lost, and what a forced promotion may have lost."""

import asyncio

from ottla.errors import KafkaError
from ottla.toolkit.mirror.model import MirrorError, SourceUnreachable
from ottla.toolkit.mirror.promotion import Promoted
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.status import longest_lag_seconds
from ottla.toolkit.mirror.survey import reach_source


async def why_lost(source: Side | None, *, is_forced: bool, wait_seconds: float) -> str | None:
    """Return why the source cannot be used, or None if it responds.

    A forced promotion waits only `wait_seconds` for it. For any other, a lost source raises `MirrorError`.
    """
    try:
        if source is None:
            raise MirrorError("the source's address is unknown")
        async with asyncio.timeout(wait_seconds if is_forced else None):
            await reach_source(source)
    except (KafkaError, MirrorError, TimeoutError) as error:
        if is_forced:
            return str(error) or "the source does not respond"
        kind = SourceUnreachable if isinstance(error, SourceUnreachable) else MirrorError
        raise kind(f"{error}. Name it with --source or --source-profile, or use --force if it is lost") from None
    return None


def possible_losses(result: Promoted, lost: str | None) -> list[str]:
    """Describe what the promoted topics may lack. `lost` is the result of `why_lost`."""
    losses = [
        f"{row.topic}-{row.partition} lacks the source's offsets {row.end_offset} to {row.source_end_offset - 1}"
        for row in result.partitions
        if row.lag and row.source_end_offset is not None
    ]
    if lost is not None:
        seconds = longest_lag_seconds(result.partitions)
        since = "since the copier last ran" if seconds is None else f"in the last {seconds:.1f} s"
        losses.append(
            f"{lost}; records that it received {since} may be missing, and groups may repeat what they read after "
            "their last copied offsets"
        )
    if losses or result.aborted_transactions:
        losses.append("a transaction that the source committed may be aborted or missing in some of its partitions")
    return losses
