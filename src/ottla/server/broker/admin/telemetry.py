"""Client telemetry (KIP-714) with an empty subscription for every client.

The APIs are not advertised, but requests are validated in Kafka's order. Pushed metrics are discarded.
"""

from collections import OrderedDict
from collections.abc import Callable
from enum import IntEnum
from typing import Final

from ottla.common.clock import Clock
from ottla.errors import (
    InvalidRequest,
    TelemetryTooLarge,
    ThrottlingQuotaExceeded,
    UnknownSubscriptionId,
    UnsupportedCompressionType,
)
from ottla.model import METADATA_TOPIC_ID, ZERO_TOPIC_ID

PUSH_INTERVAL_MS: Final = 300_000
SUBSCRIPTION_ID: Final = 1
"""The id of the empty subscription."""
REMEMBERED_CLIENTS: Final = 16_384
RESERVED_IDS: Final = (bytes(ZERO_TOPIC_ID), bytes(METADATA_TOPIC_ID))


class TelemetryCompression(IntEnum):
    """The compression of pushed metrics, by wire code."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


class _Client:
    """One client's state, with monotonic timestamps."""

    __slots__ = ("is_terminated", "may_resubscribe", "pushed_at", "subscribed_at")

    def __init__(self) -> None:
        self.subscribed_at: float | None = None
        self.pushed_at: float | None = None
        self.is_terminated = False
        self.may_resubscribe = False
        """Whether a push failed with an error that requires a new subscription."""


class Telemetry:
    """A bounded cache of the most recent clients, by 16-byte instance id."""

    __slots__ = ("_clients", "_clock", "_new_id")

    def __init__(self, clock: Clock, new_id: Callable[[], bytes]) -> None:
        self._clock = clock
        self._new_id = new_id
        self._clients: OrderedDict[bytes, _Client] = OrderedDict()

    def subscribe(self, client_id: bytes) -> bytes:
        """Handle GetTelemetrySubscriptions and return the client's instance id, assigning one if necessary.

        Raises `ThrottlingQuotaExceeded` for a second request within the interval.
        """
        if client_id in RESERVED_IDS:
            client_id = self._new_id()
        client = self._client(client_id)
        now = self._clock.monotonic()
        if self._is_within_interval(client.subscribed_at, now) and not client.may_resubscribe:
            raise ThrottlingQuotaExceeded
        client.subscribed_at = now
        client.may_resubscribe = False
        return client_id

    def push(
        self,
        client_id: bytes,
        subscription_id: int,
        *,
        is_terminating: bool,
        compression: int,
        size_bytes: int,
        max_bytes: int,
    ) -> None:
        """Validate and discard pushed metrics. Raises `KafkaError`."""
        if client_id in RESERVED_IDS:
            raise InvalidRequest("The client has no id.")
        client = self._client(client_id)
        if client.is_terminated:
            raise InvalidRequest("The client has already sent its terminating push.")
        now = self._clock.monotonic()
        if self._is_within_interval(client.pushed_at, now) and not is_terminating:
            client.may_resubscribe = False
            raise ThrottlingQuotaExceeded
        client.pushed_at = now
        client.is_terminated = is_terminating
        client.may_resubscribe = True
        if subscription_id != SUBSCRIPTION_ID:
            raise UnknownSubscriptionId
        if compression not in tuple(TelemetryCompression):
            raise UnsupportedCompressionType
        client.may_resubscribe = False
        if size_bytes > max_bytes:
            raise TelemetryTooLarge

    def _client(self, client_id: bytes) -> _Client:
        client = self._clients.get(client_id)
        if client is None:
            client = self._clients[client_id] = _Client()
            if len(self._clients) > REMEMBERED_CLIENTS:
                self._clients.popitem(last=False)
        else:
            self._clients.move_to_end(client_id)
        return client

    def _is_within_interval(self, since: float | None, now: float) -> bool:
        return since is not None and now - since < PUSH_INTERVAL_MS / 1000
