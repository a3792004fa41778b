"""Tells the user why records wait, when a broker keeps refusing them.

A broker that has no room refuses a batch with an error that the producer retries until `delivery.timeout.ms`. The
error's message says what is full. Without a warning, the program would seem to hang for those two minutes.
"""

import math
from typing import Final

from ottla.client.network.wait_notice import NOTICE_SECONDS
from ottla.client.producer.batching import ProducerBatch
from ottla.client.runtime.logs import client_logger
from ottla.errors import KafkaError, KafkaStorageError

QUIET_SECONDS: Final = 60.0
"""A topic gets another warning only after this long without a wait.

A topic at the size cap is admitted and refused in turn while its consumers catch up, and one warning covers all that.
"""

_log = client_logger(__name__)


class Refusals:
    """Logs one warning for each topic whose records wait."""

    def __init__(self) -> None:
        self._last_wait_at: dict[str, float] = {}

    def note_retry(self, batch: ProducerBatch, error: KafkaError, age_seconds: float, now: float) -> None:
        """Note that a batch, whose first record was sent `age_seconds` ago, is retried after `error`."""
        is_waiting = batch.attempts > 1 and age_seconds >= NOTICE_SECONDS
        needs_operator = isinstance(error, KafkaStorageError)  # other errors, as of a leader change, pass by themselves
        if not is_waiting or not needs_operator:
            return
        topic = batch.queue.partition.topic
        if now - self._last_wait_at.get(topic, -math.inf) >= QUIET_SECONDS:
            _log.warning(
                "waiting for the broker to accept records for %s, for up to %d s more: %s",
                topic,
                math.ceil(batch.deadline - now),
                error,
            )
        self._last_wait_at[topic] = now
