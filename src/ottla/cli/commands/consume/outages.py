"""Keep a following consumer running through broker outages and topic changes, and report outages."""

import asyncio
import math
import time
from collections.abc import Awaitable
from dataclasses import replace
from typing import Final

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import cluster_settings
from ottla.cli.common.output import say, warn
from ottla.client.consumer.backlog import Backlog
from ottla.client.consumer.consumer import Consumer
from ottla.client.consumer.records import ConsumerBatch
from ottla.client.errors import BlockedByTransaction, about_partition
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.errors import CorruptMessage, KafkaError
from ottla.toolkit.errors import describe_error
from ottla.toolkit.manage.gaps import error_at_gap

REPORT_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 0.1
BOUNDED_RETRY_SECONDS: Final = 30.0
"""A read with --until outlasts a leader election, but fails on an error after this long without records."""
METADATA_MAX_AGE_MS: Final = 5_000
"""Someone who watches a topic should not wait five minutes for its added partitions."""


def following_settings() -> ClusterSettings:
    """Return the command's cluster settings, with a shorter default for `metadata.max.age.ms`."""
    is_set = client_properties().get("metadata.max.age.ms") is not None
    return cluster_settings() if is_set else replace(cluster_settings(), metadata_max_age_ms=METADATA_MAX_AGE_MS)


def explain_gap(consumer: Consumer, error: CorruptMessage) -> CorruptMessage:
    """Add the offset and the remedy to a broker's refusal. A batch that has failed our own check is named already."""
    for partition in consumer.assignment:
        if str(error) == str(about_partition(partition, CorruptMessage())):
            return error_at_gap(partition, consumer.known_position(partition))
    return error


class Outages:
    """Reports retriable errors, at most once every `REPORT_SECONDS`."""

    def __init__(self, *, is_bounded: bool) -> None:
        self._patience = BOUNDED_RETRY_SECONDS if is_bounded else math.inf
        self._idle_since: float | None = None
        self._report_at = 0.0
        self._is_reported = False

    def report(self, error: KafkaError) -> None:
        """Report an error that will be retried."""
        if time.monotonic() >= self._report_at:
            self._report_at = time.monotonic() + REPORT_SECONDS
            self._is_reported = True
            warn(f"{describe_error(error)}; retrying")

    async def next_batch(self, source: Consumer | Backlog, timeout_ms: int) -> ConsumerBatch | None:
        """Like `Consumer.next_batch`, but report a retriable error and return None."""
        batch = await self.attempt(source.next_batch(timeout_ms))
        if batch is not None:
            self._idle_since = None
            if self._is_reported:
                self._is_reported = False
                say("receiving records again")
        return batch

    async def attempt[T](self, call: Awaitable[T]) -> T | None:
        """Return the result of a call, or None after reporting an error that the caller should retry."""
        idle_since = self._idle_since = self._idle_since or time.monotonic()
        may_retry = time.monotonic() - idle_since < self._patience
        try:
            return await call
        except KafkaError as error:
            is_final = isinstance(error, CorruptMessage | BlockedByTransaction)  # it stays, or has had its time
            if is_final or not (may_retry and error.retriable):
                raise
            self.report(error)
            await asyncio.sleep(RETRY_SECONDS)
            return None
