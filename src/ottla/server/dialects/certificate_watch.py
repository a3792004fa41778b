"""Reports a certificate that cannot be loaded, or that clients would reject, until it is corrected.

A certificate that lacks the advertised name is no proof of a fault, because some clients and proxies do not check the
name. It becomes a problem of its own kind, which makes `ottla cluster health` fail, only while clients reject it.
"""

import logging
import math
import time
from concurrent.futures import Future
from typing import Final, NamedTuple

from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.security.tls.server import ServerTls
from ottla.common.security.tls.stores import KeyStore
from ottla.common.security.tls.trial import find_defect, find_lost_trust, lacks_name
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.dialects.rejections import Rejections

TRIAL_SECONDS: Final = 60.0
"""How often an unchanged certificate is tried again, because the dates of its chain begin and end."""

_log = logging.getLogger(__name__)


class Audience(NamedTuple):
    """The clients of a listener: the name to which it sends them, and how they have reacted to its certificate."""

    advertised_host: str
    rejections: Rejections


class CertificateWatch:
    """Examines one port's key store on a thread, whenever the broker's problems are requested.

    Otherwise only a handshake would reload the store, and a broker that is not ready may get none.
    """

    def __init__(
        self,
        port: str,
        tls: ServerTls,
        host_name: str | None,
        health: Health,
        workers: WorkQueue,
        audience: Audience | None = None,
    ) -> None:
        """`port` names the port in messages. `host_name` is the name that its clients verify, if that is known."""
        self._port = port
        self._tls = tls
        self._host_name = host_name
        self._health = health
        self._workers = workers
        self._audience = audience
        self._is_examining = False
        self._store_without_name: KeyStore | None = None
        self._tried = self._last_accepted = tls.key_store
        self._tried_at = -math.inf
        self._rejection: str | None = None

    def refresh(self) -> None:
        """Start an examination, unless one is under way."""
        self._report_rejected_name()
        if not self._is_examining:
            self._is_examining = True
            self._workers.submit(self, self._examine, self._report)

    def _examine(self) -> str | None:
        """Reload a changed store, and return the message of its problem. Blocks."""
        self._tls.context()
        if refusal := self._tls.refusal:
            return f"{self._port} cannot use its changed stores ({refusal}); correct them before the next restart"
        key_store = self._tls.key_store
        if key_store is not self._tried or time.monotonic() >= self._tried_at + TRIAL_SECONDS:
            self._try(key_store)
        if self._rejection is None:
            return None
        return f"clients would reject the certificate of {self._port} ({self._rejection}); see docs/security/tls.md"

    def _try(self, key_store: KeyStore) -> None:
        rejection = find_defect(key_store, self._host_name)
        is_renewed = key_store is not self._last_accepted
        if rejection is None and is_renewed and (lost := find_lost_trust(self._last_accepted, key_store)):
            rejection = f"{lost}; if they do trust its issuer, restart the broker to end this warning"
        if rejection is None:
            self._last_accepted = key_store
        is_name_missing = self._audience is not None and lacks_name(key_store, self._audience.advertised_host)
        self._store_without_name = key_store if is_name_missing else None
        self._tried, self._tried_at, self._rejection = key_store, time.monotonic(), rejection

    def _report(self, outcome: Future[str | None]) -> None:
        self._is_examining = False
        self._report_rejected_name()
        error = outcome.exception()
        message = outcome.result() if error is None else f"cannot check the certificate of {self._port}: {error}"
        if message is None:
            self._health.resolve(ProblemKind.CERTIFICATE, self._port)
        else:
            self._health.report(Problem(ProblemKind.CERTIFICATE, self._port, message), _log)

    def _report_rejected_name(self) -> None:
        audience, is_name_missing = self._audience, self._tls.key_store is self._store_without_name
        if audience is not None and is_name_missing and (client := audience.rejections.recent_client()):
            message = (
                f"clients are rejecting the certificate of {self._port}, which lacks the advertised name "
                f"{audience.advertised_host} (the last was at {client}); replace the certificate, or correct "
                "advertised.listeners"
            )
            self._health.report(Problem(ProblemKind.CERTIFICATE_NAME, self._port, message), _log)
        else:
            self._health.resolve(ProblemKind.CERTIFICATE_NAME, self._port)
