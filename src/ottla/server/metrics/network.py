"""Metrics of requests, connections and authentication."""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from ottla.common.protocol.apis import API
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES
from ottla.server.dialects.kafka.request_monitor import RequestMonitor
from ottla.server.dialects.listener import ProtocolListener
from ottla.server.dialects.request_memory import RequestMemory
from ottla.server.metrics.scrape import Family, Scrape
lazy from ottla.server.dialects.secure import SecureListeners

_LISTENER: Final = ("listener",)
REQUESTS: Final = Family("ottla_requests_total", "Completed requests.", ("api",))
LATENCY: Final = Family("ottla_request_duration_seconds", "Time until the response is ready.", ("api",))
ERRORS: Final = Family("ottla_request_errors_total", "Responses that contain the error.", ("api", "error"))
CONNECTIONS: Final = Family("ottla_connections", "Open connections.", _LISTENER)
FAILURES: Final = Family(
    "ottla_authentication_failures_total", "Failed SASL logins and TLS handshakes.", ("listener", "layer")
)
EXPIRY: Final = Family("ottla_certificate_expiry_timestamp_seconds", "When the certificate expires.", _LISTENER)
RELOAD_FAILURES: Final = Family("ottla_certificate_reload_failures_total", "Failed certificate reloads.", _LISTENER)
MEMORY: Final = Family("ottla_client_memory_bytes", "Memory held for clients.", ("use",))
EVICTIONS: Final = Family("ottla_client_memory_evictions_total", "Connections closed or fetches cut short.", ("use",))


def collect_memory(scrape: Scrape, requests: RequestMemory | None, broker: Broker) -> None:
    if requests is not None:
        scrape.add(MEMORY, requests.used_bytes, "requests")
        scrape.add(EVICTIONS, requests.evictions, "requests")
    scrape.add(MEMORY, broker.responses.held_bytes + broker.responses.claimed_bytes, "responses")
    scrape.add(EVICTIONS, broker.responses.evictions, "responses")
    scrape.add(MEMORY, broker.fetch_sessions.entry_count * ENTRY_BYTES, "fetch_sessions")


def collect_requests(scrape: Scrape, monitor: RequestMonitor) -> None:
    for key, api in API.items():
        stats = monitor.apis[key]
        if requests := sum(stats.latency.counts):
            scrape.add(REQUESTS, requests, api.name)
            scrape.add_histogram(LATENCY, stats.latency, api.name)
        for error, count in stats.errors.items():
            scrape.add(ERRORS, count, api.name, error)


def collect_listeners(scrape: Scrape, listeners: Sequence[ProtocolListener], secure: SecureListeners | None) -> None:
    connections: Counter[str] = Counter()
    for listener in listeners:  # a listener at both addresses of localhost appears twice
        connections[listener.name] += listener.connection_count
    for name, count in connections.items():
        scrape.add(CONNECTIONS, count, name)
    if secure is None:
        return
    for name, sasl in secure.sasl.items():
        scrape.add(FAILURES, sasl.failures, name, "sasl")
    for name, dialect in secure.tls.items():
        scrape.add(FAILURES, dialect.failures, name, "tls")
        scrape.add(EXPIRY, dialect.tls.certificate.not_valid_after_utc.timestamp(), name)
        scrape.add(RELOAD_FAILURES, dialect.tls.reload_failures, name)
