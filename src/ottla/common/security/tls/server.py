"""A listener's TLS context, reloaded when its stores change."""

import logging
import math
import os
import ssl
import threading
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from cryptography import x509

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import Listener
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.chains import check_client_usage
from ottla.common.security.tls.contexts import base_context
from ottla.common.security.tls.names import distinguished_name
from ottla.common.security.tls.principals import MAPPING_RULES, PrincipalMapper
from ottla.common.security.tls.stores import (
    CHAIN_LOCATION,
    KEY_LOCATION,
    KEYSTORE_LOCATION,
    TRUSTSTORE_LOCATION,
    KeyStore,
    install_trust_store,
    load_key_store,
)

CLIENT_AUTH: Final = "ssl.client.auth"
RETRY_SECONDS: Final = 60.0
"""A failed reload is repeated, since its cause may be temporary, such as a lack of file descriptors."""
RENEWAL_SECONDS: Final = 10.0
"""How long a key and a chain in separate files may disagree without an error: a renewal replaces one at a time."""
_VERIFY_MODES: Final = {"none": ssl.CERT_NONE, "requested": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}

_log = logging.getLogger(__name__)


class ServerTls:
    """The TLS configuration of one listener.

    Attributes:
        key_store: The key and the certificates in use.
        refusal: Why the stores are not in use as they are now, or None.
        reload_failures: How many reloads have failed.
    """

    def __init__(self, config: BrokerConfig, listener: Listener) -> None:
        """Load the stores. Raises `ConfigError`."""
        self._listener = listener
        self._properties = _tls_properties(config, listener)
        self._mapper = PrincipalMapper(self._properties.get(MAPPING_RULES) or "")
        self._lock = threading.Lock()
        self._loaded = _fingerprint(self._properties)
        self._context, self.key_store = _load(self._properties)
        self._retry_at = math.inf
        self.refusal: str | None = None
        self.reload_failures = 0
        try:
            _check_validity(self.certificate)
        except ConfigError as error:
            _log.warning("clients will reject listener %s: %s", listener.name, error)
        if CLIENT_AUTH not in self._properties and config.text(CLIENT_AUTH) != "none":
            key = f"listener.name.{listener.name.lower()}.{CLIENT_AUTH}"
            _log.warning("%s does not apply to SASL_SSL listeners; set %s to check certificates", CLIENT_AUTH, key)

    @property
    def certificate(self) -> x509.Certificate:
        return self.key_store.chain[0]

    @property
    def requires_client_certificate(self) -> bool:
        return self._context.verify_mode == ssl.CERT_REQUIRED

    def find_expiry_problem(self) -> str | None:
        """Return the cause and remedy if the certificate in use has expired."""
        expiry = self.certificate.not_valid_after_utc
        if expiry >= datetime.now(UTC):
            return None
        return f"the certificate of listener {self._listener.name} expired at {expiry}; replace its key store"

    def configure(self, config: BrokerConfig) -> None:
        """Use dynamically changed stores from the next handshake on."""
        self._properties = _tls_properties(config, self._listener)

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection, after reloading changed stores. Thread-safe and blocking."""
        with self._lock:
            properties = self._properties
            fingerprint = _fingerprint(properties)
            has_changed = fingerprint != self._loaded
            if has_changed or time.monotonic() >= self._retry_at:
                self._loaded, self._retry_at = fingerprint, math.inf
                self._reload(properties, may_be_incomplete=has_changed and KEY_LOCATION in properties)
            return self._context

    def principal(self, connection: ssl.SSLObject) -> str | None:
        """Return the principal of the client's certificate, if that identifies it. Raises `ValueError`."""
        certificate = connection.getpeercert(binary_form=True)
        if certificate is None:
            return None
        if connection.session_reused:
            _check_resumable(connection)
        check_client_usage(certificate)
        return None if self._listener.uses_sasl else self._mapper.principal(distinguished_name(certificate))

    def _reload(self, properties: Mapping[str, str], *, may_be_incomplete: bool) -> None:
        try:
            context, key_store = _load(properties)
            if key_store.chain[0] != self.certificate:
                _check_validity(key_store.chain[0])
        except ConfigError as error:
            self._retry_at = time.monotonic() + (RENEWAL_SECONDS if may_be_incomplete else RETRY_SECONDS)
            if may_be_incomplete:
                _log.info("listener %s waits for the rest of a renewal: %s", self._listener.name, error)
            else:
                self.refusal = str(error)
                self.reload_failures += 1
                _log.error("listener %s keeps its previous certificates: %s", self._listener.name, error)
        else:
            self._context, self.key_store, self.refusal = context, key_store, None
            _log.info("listener %s reloaded its certificates", self._listener.name)


def check_stores(config: BrokerConfig, listener: Listener) -> None:
    """Raise `ConfigError` unless the listener could switch to the stores in `config`."""
    _, key_store = _load(_tls_properties(config, listener))
    _check_validity(key_store.chain[0])


def _tls_properties(config: BrokerConfig, listener: Listener) -> dict[str, str]:
    raw = config.for_listener(listener.name).raw
    properties = {name: text.strip() for name, text in raw.items() if name.startswith("ssl.")}
    if listener.uses_sasl and f"listener.name.{listener.name.lower()}.{CLIENT_AUTH}" not in raw:
        properties.pop(CLIENT_AUTH, None)  # KIP-684
    return properties


def _load(properties: Mapping[str, str]) -> tuple[ssl.SSLContext, KeyStore]:
    key_store = load_key_store(properties)
    if key_store is None:
        raise ConfigError(
            f"{KEYSTORE_LOCATION}: TLS requires a key store, or {KEY_LOCATION} and {CHAIN_LOCATION}; "
            "`ottla security init` creates a key store for tests"
        )
    context = base_context(properties, is_server=True)
    key_store.install(context)
    # Resuming with a ticket would skip the check of a client certificate that has expired since.
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    context.verify_mode = _VERIFY_MODES[properties.get(CLIENT_AUTH, "none")]
    if context.verify_mode != ssl.CERT_NONE and not install_trust_store(context, properties):
        # Kafka would trust the system's CAs, from which anyone can get a certificate.
        raise ConfigError(
            f"{CLIENT_AUTH}={properties[CLIENT_AUTH]} needs a trust store; "
            f"set {TRUSTSTORE_LOCATION} to a file with the CA that signs your clients' certificates"
        )
    return context, key_store


def _check_validity(certificate: x509.Certificate) -> None:
    """Use real time, as clients do. A start date in the future is tolerated: the issuer's clock may be ahead."""
    if certificate.not_valid_after_utc < datetime.now(UTC):
        raise ConfigError(f"the certificate expired at {certificate.not_valid_after_utc}")


def _check_resumable(connection: ssl.SSLObject) -> None:
    """OpenSSL verifies nothing when TLS 1.2 resumes by session id, and Python cannot turn its session cache off."""
    expiry = str((connection.getpeercert() or {})["notAfter"])
    if ssl.cert_time_to_seconds(expiry) < time.time():
        raise ValueError(f"the client's certificate expired at {expiry}, so it cannot resume its session")


def _fingerprint(properties: Mapping[str, str]) -> list[object]:
    """Return a value that changes when a setting changes or a store is rewritten, replaced or relinked."""
    fingerprint: list[object] = [properties]
    for setting in (KEYSTORE_LOCATION, TRUSTSTORE_LOCATION, KEY_LOCATION, CHAIN_LOCATION):
        try:
            status = os.stat(properties.get(setting, ""))
            fingerprint.append((status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns))
        except OSError, ValueError:
            fingerprint.append(None)
    return fingerprint
