"""`Rejections`: tells from a listener's TLS handshakes whether clients are rejecting its certificate.

A client that rejects a certificate should say so in an alert. Clients that are built on Python's asyncio, among them
Ottla's own, hang up instead. So does any client that happens to be closed during its handshake, so hang-ups count only
if several follow each other. A load balancer's test of the port never counts, because it is sent no certificate.

Port scanners and some health probes do fetch the certificate and hang up. Behind a proxy that ends TLS, a correct
certificate lacks the advertised name, so these probes would look like the fault. A hang-up therefore counts only if the
client has asked for the advertised name, which a probe of the broker's own address does not.
"""

import math
import ssl
from typing import Final

from ottla.common.clock import Clock
from ottla.common.system.addresses import is_ip_address

MEMORY_SECONDS: Final = 300.0
"""Long enough for an operator whose client has failed to look at the cluster's health."""
MIN_HANG_UPS: Final = 3
_ALERTS: Final = ("SSLV3_ALERT_BAD_CERTIFICATE", "SSLV3_ALERT_CERTIFICATE_UNKNOWN")
"""What OpenSSL and Go send for a wrong name, and what Java sends."""


def asks_for(client_hello: memoryview, host: str) -> bool:
    """Return whether a client's first message names `host`. Always true of an IP address, which clients do not send.

    This searches for the entry of the server name extension (RFC 6066). Python reveals that name only to an
    `sni_callback`, and with such a callback it refuses every client whose server name is not ASCII.
    """
    if is_ip_address(host):
        return True
    name = host.encode()
    entry = len(name).to_bytes(2, "big") + name
    return entry.lower() in bytes(client_hello).lower()


class Rejections:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._hang_ups = 0
        self._last_at = -math.inf
        self._last_client = ""

    def note_success(self) -> None:
        self._hang_ups = 0

    def note_error(self, client: str, error: BaseException) -> None:
        if isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in _ALERTS:
            self._note_rejection(client)

    def note_hang_up(self, client: str) -> None:
        """Take a client that asked for the advertised name, was sent the certificate, and hung up without a reply."""
        self._hang_ups += 1
        if self._hang_ups >= MIN_HANG_UPS:
            self._note_rejection(client)

    def _note_rejection(self, client: str) -> None:
        self._last_at, self._last_client = self._clock.monotonic(), client

    def recent_client(self) -> str | None:
        """Return the address of the last client that rejected the certificate, unless that was long ago."""
        return self._last_client if self._clock.monotonic() - self._last_at < MEMORY_SECONDS else None
