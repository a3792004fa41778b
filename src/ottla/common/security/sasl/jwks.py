"""Fetch and cache an identity provider's signing keys (JWKS, RFC 7517)."""

import json
import logging
import threading
import time
from base64 import urlsafe_b64decode
from functools import partial
from http import HTTPStatus
from http.client import HTTPException
from socket import gaierror
from ssl import SSLContext
from typing import Any, Final
from urllib.error import HTTPError, URLError
from urllib.request import Request, urlopen

from ottla._version import __version__
from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.health.waits import Waits

JWKS_URL: Final = "sasl.oauthbearer.jwks.endpoint.url"
FETCH_TIMEOUT_SECONDS: Final = 10.0
HANG_SECONDS: Final = 60
WAIT_SECONDS: Final = 2.0
"""How long after a refresh begins logins wait for it. Later ones use the cached keys."""
CHECK_SECONDS: Final = 0.5
"""How often the timer looks again while a refresh is due or running."""
MAX_DOCUMENT_BYTES: Final = 1024 * 1024
MIN_RSA_BITS: Final = 2048
_HEADERS: Final = {"User-Agent": f"ottla/{__version__}", "Accept": "application/json, */*"}
"""Common gateways block urllib's own user agent."""
_PUBLIC_MEMBERS: Final = ("kid", "kty", "alg", "n", "e", "crv", "x", "y")

type Jwk = dict[str, Any]

_log = logging.getLogger(__name__)


class _Unavailable(ConfigError):
    """Fetching the keys failed, but a retry may succeed."""


class SigningKeys:
    """A key set that is refreshed periodically, and when it lacks a token's key. Thread-safe and blocking."""

    def __init__(self, config: BrokerConfig, clock: Clock, tls: SSLContext) -> None:
        """Fetch the keys. Raises `ConfigError`."""
        self._url = config.text(JWKS_URL) or ""
        if not self._url.lower().startswith(("https://", "http://", "file:")):
            raise ConfigError(f"{JWKS_URL}: validating signed tokens requires an https:, http: or file: URL")
        if "@" in self._url.partition("//")[2].partition("/")[0]:
            raise ConfigError(f"{JWKS_URL}: credentials in the URL are not supported")
        self._clock = clock
        self._tls = tls
        self._max_age = config.integer("sasl.oauthbearer.jwks.endpoint.refresh.ms") / 1000
        self._min_backoff = config.integer("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms") / 1000
        self._max_backoff = config.integer("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms") / 1000
        self._backoff = self._min_backoff
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None
        self._wait_until = 0.0
        self._is_failing = False
        self._waits = Waits()
        self._keys = self._first_fetch()
        self._fetched_at = self._retry_at = clock.monotonic()
        if not self._keys:
            raise ConfigError(f"{JWKS_URL}: the key set contains no public signing key")

    def find(self, key_id: str | None) -> list[Jwk]:
        """Return the keys with this id, or all keys for a token that names none."""
        if self._clock.monotonic() - self._fetched_at >= self._max_age or not self._matching(key_id):
            self._start_refresh(self._retry_at, is_periodic=False).join(max(0.0, self._wait_until - time.monotonic()))
        return self._matching(key_id)

    def keep_fresh(self, timers: Timers, waits: Waits) -> None:
        """Refresh the keys from now on without logins, so that an outage finds recent ones. Does not block."""
        self._waits = waits
        now = self._clock.monotonic()
        due_at = max(self._fetched_at + self._max_age, self._retry_at if self._is_failing else 0.0)
        if now >= due_at:
            self._start_refresh(due_at, is_periodic=True)
        timers.call_at(max(due_at, now + CHECK_SECONDS), partial(self.keep_fresh, timers, waits))

    def _matching(self, key_id: str | None) -> list[Jwk]:
        return [key for key in self._keys if key_id is None or key.get("kid") == key_id]

    def _start_refresh(self, not_before: float, *, is_periodic: bool) -> threading.Thread:
        """Start a refresh unless one is running or it is too early. Returns the latest one."""
        with self._lock:
            if self._thread is None or (not self._thread.is_alive() and self._clock.monotonic() >= not_before):
                # A daemon thread, so that an unresponsive provider cannot delay shutdown.
                self._thread = threading.Thread(
                    target=self._refresh, args=(is_periodic,), name="ottla-jwks", daemon=True
                )
                self._wait_until = time.monotonic() + WAIT_SECONDS
                self._thread.start()
            return self._thread

    def _refresh(self, is_periodic: bool) -> None:
        previous = self._keys
        try:
            # The timeout applies to each read, so it ends neither a name lookup nor a response that trickles.
            with self._waits.begin(f"a request to {JWKS_URL}", limit_seconds=HANG_SECONDS):
                self._keys = self._fetch()
        except ConfigError as error:
            if not self._is_failing:
                _log.warning("%s; keeping the cached keys and retrying", error)
            self._is_failing = True
        else:
            if self._is_failing:
                _log.info("%s: fetched the key set again", JWKS_URL)
            self._fetched_at, self._is_failing = self._clock.monotonic(), False
            if is_periodic:  # it must not delay the refresh for a new key id
                return
        # Back off while nothing changes, so that invented key ids cannot flood the provider.
        self._backoff = min(2 * self._backoff, self._max_backoff) if self._keys == previous else self._min_backoff
        self._retry_at = self._clock.monotonic() + self._backoff

    def _first_fetch(self) -> list[Jwk]:
        """Retry as Kafka does, for up to the maximum backoff: the provider may be starting too."""
        deadline, pause = time.monotonic() + self._max_backoff, max(self._min_backoff, 0.01)
        while True:
            try:
                return self._fetch()
            except _Unavailable as error:
                if time.monotonic() + pause >= deadline:
                    raise
                _log.warning("%s; retrying", error)
            time.sleep(pause)
            pause *= 2

    def _fetch(self) -> list[Jwk]:
        try:
            with urlopen(
                Request(self._url, headers=_HEADERS), timeout=FETCH_TIMEOUT_SECONDS, context=self._tls
            ) as response:
                if self._url.lower().startswith("https:") and not response.url.lower().startswith("https:"):
                    raise OSError("redirected from HTTPS to an unencrypted URL")
                document = response.read(MAX_DOCUMENT_BYTES)
        except (OSError, HTTPException, ValueError) as error:
            if isinstance(error, HTTPError):
                error.close()  # it holds the response's socket
            kind = _Unavailable if _is_temporary(error) else ConfigError
            raise kind(f"{JWKS_URL}: cannot fetch the key set: {error}") from None
        try:
            keys = json.loads(document)["keys"]
            return [{name: key[name] for name in _PUBLIC_MEMBERS if name in key} for key in keys if _can_verify(key)]
        except ValueError, KeyError, TypeError, RecursionError:
            raise ConfigError(f"{JWKS_URL}: the document is not a JSON Web Key Set of at most 1 MiB") from None


def _is_temporary(error: Exception) -> bool:
    if isinstance(error, HTTPError):
        return error.code >= HTTPStatus.INTERNAL_SERVER_ERROR or error.code == HTTPStatus.TOO_MANY_REQUESTS
    cause = error.reason if isinstance(error, URLError) else error
    return isinstance(cause, ConnectionError | TimeoutError | gaierror | HTTPException)


def _can_verify(key: Jwk) -> bool:
    """Apply the rules of jose4j, which Kafka uses. A malformed key does not spoil the others."""
    try:
        if key["kty"] not in ("RSA", "EC", "OKP") or key.get("use", "sig") != "sig":
            return False
        if key["kty"] == "RSA" and int.from_bytes(urlsafe_b64decode(key["n"])).bit_length() < MIN_RSA_BITS:
            _log.warning("%s: ignoring the RSA key %r, which has under %d bits", JWKS_URL, key.get("kid"), MIN_RSA_BITS)
            return False
        return "verify" in key.get("key_ops", ["verify"])
    except KeyError, TypeError, ValueError:
        _log.warning("%s: ignoring a malformed key", JWKS_URL)
        return False
