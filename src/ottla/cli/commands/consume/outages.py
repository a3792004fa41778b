"""Keep a following consumer running through broker outages, and report them."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from ottla.cli.common.output import describe_error, say, warn
from ottla.client.consumer.consumer import Consumer
from ottla.client.consumer.records import ConsumerBatch
from ottla.errors import CorruptMessage, KafkaError

REPORT_SECONDS: Final = 10.0
RETRY_SECONDS: Final = 0.1


class Outages:
    """Reports retriable errors, at most once every `REPORT_SECONDS`."""

    def __init__(self) -> None:
        self._report_at = 0.0
        self._is_reported = False

    def report(self, error: KafkaError) -> None:
        """Report an error that will be retried."""
        if time.monotonic() >= self._report_at:
            self._report_at = time.monotonic() + REPORT_SECONDS
            self._is_reported = True
            warn(f"{describe_error(error)}; retrying")

    async def next_batch(self, consumer: Consumer, timeout_ms: int) -> ConsumerBatch | None:
        """Like `Consumer.next_batch`, but report a retriable error and return None."""
        try:
            batch = await consumer.next_batch(timeout_ms)
        except KafkaError as error:
            if not error.retriable or isinstance(error, CorruptMessage):  # a corrupt batch stays corrupt
                raise
            self.report(error)
            await asyncio.sleep(RETRY_SECONDS)
            return None
        if batch is not None and self._is_reported:
            self._is_reported = False
            say("receiving records again")
        return batch
