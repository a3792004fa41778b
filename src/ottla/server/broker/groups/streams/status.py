"""Conditions that a successful heartbeat reports to the application."""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple

MAX_LISTED: Final = 3


class StatusCode(IntEnum):
    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5
    MISSING_CLIENT_TAGS = 6


class StreamsStatus(NamedTuple):
    code: StatusCode
    detail: str


def summarize(items: Iterable[str]) -> str:
    """List the first few items, so that a status stays short."""
    ordered = sorted(items)
    rest = len(ordered) - MAX_LISTED
    return ", ".join(ordered[:MAX_LISTED]) + (f" and {rest} more" if rest > 0 else "")
