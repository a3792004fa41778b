"""The settings that all clients of a cluster share."""

from dataclasses import dataclass, field
from typing import Final

from ottla.client.arguments.validation import NON_NEGATIVE, check_settings
from ottla.client.network.connection_settings import ConnectionSettings

DEFAULT_API_TIMEOUT_MS: Final = 60_000
MIN_CALL_TIMEOUT_MS: Final = 5_000
TOOL_CALL_TIMEOUT_MS: Final = 120_000
"""`min_call_timeout_ms` in Ottla's tools. They retry only briefly, but a broker may be slow to create a large topic."""


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """Connection, retry and metadata settings. Most have the names and defaults of Kafka's clients.

    Attributes:
        connection: Client id, timeouts and security.
        retry_backoff_ms: The delay before the first retry. It doubles with each failure.
        retry_backoff_max_ms: The longest delay between retries.
        reconnect_backoff_ms: The delay before the first reconnect. It doubles with each failure.
        reconnect_backoff_max_ms: The longest delay between reconnects.
        metadata_max_age_ms: The interval of periodic metadata refreshes.
        metadata_recovery_rebootstrap_trigger_ms: Bootstrap again after this long without a Metadata response.
        api_timeout_ms: How long a call retries (Kafka's default.api.timeout.ms). A call that still waits for a
            response a second later raises `ConnectionLost`. The default does not cut a longer `request_timeout_ms`
            short. With 0, a call makes one attempt, within the connection's timeouts.
        allow_auto_create_topics: Whether looking up a missing topic may create it. By default only a producer does.
        failover_timeout_ms: Replaces a shorter `api_timeout_ms` in a cluster of several brokers, where another broker
            may take over. Not a Kafka setting.
        use_bootstrap_address: If the cluster has a single broker, ignore the address that it advertises and keep using
            the bootstrap address, as a forwarded or remapped port requires. Not a Kafka setting.
        min_call_timeout_ms: The least time for which a call waits for a response. A shorter `api_timeout_ms` limits
            only the retries. Not a Kafka setting.
    """

    connection: ConnectionSettings = field(default_factory=ConnectionSettings)
    retry_backoff_ms: int = 100
    retry_backoff_max_ms: int = 1_000
    reconnect_backoff_ms: int = 50
    reconnect_backoff_max_ms: int = 1_000
    metadata_max_age_ms: int = 300_000
    metadata_recovery_rebootstrap_trigger_ms: int = 300_000
    api_timeout_ms: int = DEFAULT_API_TIMEOUT_MS
    allow_auto_create_topics: bool | None = None
    failover_timeout_ms: int = 0
    use_bootstrap_address: bool = False
    min_call_timeout_ms: int = MIN_CALL_TIMEOUT_MS

    def __post_init__(self) -> None:
        check_settings(
            self,
            retry_backoff_ms=NON_NEGATIVE,
            retry_backoff_max_ms=NON_NEGATIVE,
            reconnect_backoff_ms=NON_NEGATIVE,
            reconnect_backoff_max_ms=NON_NEGATIVE,
            metadata_max_age_ms=NON_NEGATIVE,
            metadata_recovery_rebootstrap_trigger_ms=NON_NEGATIVE,
            api_timeout_ms=NON_NEGATIVE,
            failover_timeout_ms=NON_NEGATIVE,
            min_call_timeout_ms=NON_NEGATIVE,
        )
