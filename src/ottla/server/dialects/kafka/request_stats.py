"""Request counters by API and by connection. They exist only while a `RequestMonitor` is attached."""

from typing import Final, NamedTuple, final

from ottla.common.clock import Clock
from ottla.common.protocol.apis import API, ApiKey
from ottla.errors import GroupIdNotFound, KafkaError
from ottla.server.broker.runtime.histogram import Histogram

MAX_FAILURES: Final = 10
"""Distinct failures that are kept for each connection."""
MAX_TEXT: Final = 300
"""Text that a client controls is truncated to this length."""
_ASKS_FOR_TYPE: Final = frozenset(
    map(int, (ApiKey.CONSUMER_GROUP_DESCRIBE, ApiKey.SHARE_GROUP_DESCRIBE, ApiKey.STREAMS_GROUP_DESCRIBE))
)
"""Clients find a group's type by trying these in turn, so GROUP_ID_NOT_FOUND from them is no failure of the client."""


class FailedRequest(NamedTuple):
    """An error that a client received `times` times, last at `timestamp_ms`."""

    api: str
    error: str
    reason: str
    topic: str | None
    partition: int | None
    times: int
    timestamp_ms: int


@final
class ApiStats:
    """The latencies of one API's requests, and the number of responses that contained each error."""

    __slots__ = ("errors", "latency")

    def __init__(self) -> None:
        self.latency = Histogram()
        self.errors: dict[str, int] = {}


@final
class ConnectionStats:
    """One connection's activity. It also updates `apis`, the broker's totals indexed by API key."""

    __slots__ = ("_apis", "clock", "connected_ms", "failures", "last_request_at", "requests", "software")

    def __init__(self, apis: list[ApiStats], clock: Clock) -> None:
        self._apis = apis
        self.clock = clock
        self.connected_ms = clock.wall_ms()
        self.last_request_at = clock.monotonic()
        self.requests = 0
        self.software = ""
        self.failures: dict[tuple[int, str, str | None], FailedRequest] = {}
        """Latest last. Repetitions are merged, so that a retry loop does not displace other failures."""

    def count(self, api_key: int, started_at: float, requests: int) -> None:
        """Count requests whose responses are ready now."""
        now = self.clock.monotonic()
        self.last_request_at = now
        self.requests += requests
        self._apis[api_key].latency.observe(now - started_at, requests)

    def fail(self, api_key: int, error: KafkaError, topic: str | None = None, partition: int | None = None) -> None:
        """Count an error. Its message is shown to operators, so it must contain no secret."""
        errors = self._apis[api_key].errors
        errors[error.name] = errors.get(error.name, 0) + 1
        if api_key in _ASKS_FOR_TYPE and isinstance(error, GroupIdNotFound):
            return
        topic = None if topic is None else topic[:MAX_TEXT]
        key = (api_key, error.name, topic)
        earlier = self.failures.pop(key, None)
        times = 1 if earlier is None else earlier.times + 1
        self.failures[key] = FailedRequest(
            API[api_key].name, error.name, str(error)[:MAX_TEXT], topic, partition, times, self.clock.wall_ms()
        )
        if len(self.failures) > MAX_FAILURES:
            del self.failures[next(iter(self.failures))]
