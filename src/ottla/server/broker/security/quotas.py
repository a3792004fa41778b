"""Client quotas: byte rates, request time and controller mutations (KIP-13, KIP-124, KIP-599).

Each quota is a leaky bucket that allows the same burst as Kafka's sampling window. Usage beyond the burst throttles
the client for as long as the excess takes to drain.
"""

from collections.abc import Hashable
from math import ceil
from typing import Final

from ottla.common.clock import Clock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import INT32_MAX
from ottla.server.broker.metadata.client_quotas import ClientQuotas

PRODUCE: Final = "producer_byte_rate"
FETCH: Final = "consumer_byte_rate"
REQUEST_TIME: Final = "request_percentage"
MUTATIONS: Final = "controller_mutation_rate"

MIN_PURGE_SIZE: Final = 1024


class Bucket:
    """Recent usage, which drains at the quota's rate."""

    __slots__ = ("_drained_at", "burst", "level", "rate")

    def __init__(self, now: float) -> None:
        self._drained_at = now
        self.level = self.rate = self.burst = 0.0

    def drain(self, now: float) -> float:
        """Bring the level up to date and return it."""
        self.level = max(self.level - (now - self._drained_at) * self.rate, 0.0)
        self._drained_at = now
        return self.level

    def throttle_ms(self, amount: float = 0.0) -> int:
        """Return how long it takes until `amount` more fits into the burst."""
        excess = self.level + amount - self.burst
        if excess <= 0:
            return 0
        return ceil(min(1000 * excess / self.rate, INT32_MAX)) if self.rate > 0 else INT32_MAX


class Buckets:
    """Buckets by key. Empty ones are dropped, so past clients use no memory."""

    __slots__ = ("_buckets", "_clock", "_purge_at")

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._buckets: dict[Hashable, Bucket] = {}
        self._purge_at = MIN_PURGE_SIZE

    def __len__(self) -> int:
        return len(self._buckets)

    def get(self, key: Hashable, rate: float, burst_seconds: float) -> Bucket:
        """Return an up-to-date bucket that drains at `rate` per second from now on."""
        now = self._clock.monotonic()
        if len(self._buckets) >= self._purge_at:
            self._buckets = {other: bucket for other, bucket in self._buckets.items() if bucket.drain(now)}
            self._purge_at = max(2 * len(self._buckets), MIN_PURGE_SIZE)
        bucket = self._buckets.get(key) or self._buckets.setdefault(key, Bucket(now))
        bucket.drain(now)
        if rate < bucket.rate:  # usage that the old quota allowed must not become a long debt under the new one
            bucket.level *= rate / bucket.rate
        bucket.rate, bucket.burst = rate, rate * burst_seconds
        return bucket


class QuotaManager:
    """The usage of all clients of a broker."""

    def __init__(self, quotas: ClientQuotas, config: BrokerConfig, clock: Clock) -> None:
        self._quotas = quotas
        self._buckets = Buckets(clock)
        self.window_seconds = config.integer("quota.window.size.seconds")
        self._burst_seconds = max(config.integer("quota.window.num") - 1, 1) * self.window_seconds
        mutation_windows = config.integer("controller.quota.window.num")
        self._mutation_burst_seconds = mutation_windows * config.integer("controller.quota.window.size.seconds")

    def bucket(self, quota: str, user: str, client_id: str) -> Bucket | None:
        """Return the bucket that a client's usage counts towards; None if it is unlimited."""
        limit = self._quotas.limit(quota, user, client_id)
        if limit is None:
            return None
        burst_seconds = self._mutation_burst_seconds if quota == MUTATIONS else self._burst_seconds
        return self._buckets.get((quota, limit.user, limit.client_id), limit.rate, burst_seconds)


class ConnectionQuota:
    """Charges one connection's usage to its user and client id, and collects the resulting throttle time."""

    __slots__ = ("_has_waited", "_manager", "_throttle_ms", "client_id", "user")

    def __init__(self, manager: QuotaManager, principal: str) -> None:
        self._manager = manager
        self.user = principal.partition(":")[2]
        self.client_id = ""
        self._throttle_ms = 0
        self._has_waited = False

    def is_limited(self, quota: str) -> bool:
        return self._bucket(quota) is not None

    def take_throttle_ms(self) -> int:
        """Return the longest throttle time since the last call."""
        throttle_ms, self._throttle_ms = self._throttle_ms, 0
        return throttle_ms

    def record(self, quota: str, amount: float) -> None:
        """Charge usage that has already happened."""
        bucket = self._bucket(quota)
        if bucket is not None:
            bucket.level += amount
            self._throttle(bucket.throttle_ms())

    def record_request_time(self, seconds: float) -> None:
        """Charge processing time. As in Kafka, one request is throttled for at most one window."""
        bucket = self._bucket(REQUEST_TIME)
        if bucket is not None:
            bucket.level = min(bucket.level + 100 * seconds, 2 * bucket.burst)
            self._throttle(min(bucket.throttle_ms(), 1000 * self._manager.window_seconds))

    def limit_fetch(self, max_bytes: int) -> int:
        """Reduce a fetch's size limit to the burst."""
        bucket = self._bucket(FETCH)
        return max_bytes if bucket is None else int(min(max_bytes, bucket.burst))

    def admit_fetch(self, size_bytes: int) -> bool:
        """Charge fetched bytes, or throttle and return False if they must be withheld.

        After its throttle time a connection may overdraw the bucket. Otherwise a batch that is larger than the burst
        could never be fetched.
        """
        bucket = self._bucket(FETCH) if size_bytes else None
        if bucket is None:
            return True
        if bucket.throttle_ms(0 if self._has_waited else size_bytes):
            self._throttle(bucket.throttle_ms(min(size_bytes, bucket.burst)) or 1000 * self._manager.window_seconds)
            self._has_waited = True
            return False
        bucket.level += size_bytes
        self._has_waited = False
        return True

    def admit_mutation(self, partitions: int, *, may_reject: bool) -> bool:
        """Charge created or deleted partitions, or return False if the quota is already exhausted.

        Without `may_reject`, for clients that do not know THROTTLING_QUOTA_EXCEEDED, the client is only throttled.
        """
        bucket = self._bucket(MUTATIONS)
        if bucket is None:
            return True
        is_admitted = not (may_reject and bucket.throttle_ms())
        if is_admitted:
            bucket.level += partitions
        if not (is_admitted and may_reject):
            self._throttle(bucket.throttle_ms())
        return is_admitted

    def _bucket(self, quota: str) -> Bucket | None:
        return self._manager.bucket(quota, self.user, self.client_id)

    def _throttle(self, throttle_ms: int) -> None:
        self._throttle_ms = max(self._throttle_ms, throttle_ms)
