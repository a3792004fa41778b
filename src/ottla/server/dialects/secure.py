"""Add TLS and SASL to Kafka listeners. Imported only if a listener uses either."""

import asyncio
import logging
import socket
from collections.abc import Callable
from functools import partial

from ottla.common.config.listeners import Listener
from ottla.common.config.values import ConfigError
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.security.sasl.server import load_mechanisms
from ottla.common.system.addresses import IPV4_LOOPBACK
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.broker.security.credentials import MetadataCredentials
from ottla.server.dialects.kafka.authentication import SaslDialect
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.kafka.scram_logins import ScramLogins
from ottla.server.dialects.session import Dialect
from ottla.server.storage_interface import Offload
lazy from ottla.common.security.tls.server import ServerTls
lazy from ottla.common.security.tls.trial import lacks_name
lazy from ottla.server.dialects.certificate_watch import Audience, CertificateWatch
lazy from ottla.server.dialects.tls import TlsDialect

_log = logging.getLogger(__name__)


class SecureListeners:
    """The security layers of a broker's listeners. `sasl` and `tls` hold them by listener name."""

    def __init__(self, broker: Broker, offload: Offload, default_host: Callable[[], str]) -> None:
        """`default_host` returns the name that a listener advertises if the settings give it none."""
        self._default_host = default_host
        self._broker = broker
        # Separate queues, so that a slow identity provider does not delay TLS handshakes.
        self._sasl_workers = WorkQueue(offload)
        self._tls_workers = WorkQueue(offload)
        self.sasl: dict[str, SaslDialect] = {}
        self.tls: dict[str, TlsDialect] = {}

    async def secure(self, listener: Listener, kafka: Dialect) -> Dialect:
        """Wrap `kafka` as the listener's security protocol requires. Raises `ConfigError`."""
        assert isinstance(kafka, KafkaDialect)
        try:
            dialect: Dialect = await self._with_sasl(listener, kafka) if listener.uses_sasl else kafka
            return self._with_tls(listener, dialect) if listener.uses_tls else dialect
        except ConfigError as error:
            raise ConfigError(f"listener {listener.name}: {error}") from None

    async def _with_sasl(self, listener: Listener, kafka: KafkaDialect) -> SaslDialect:
        broker = self._broker
        store = MetadataCredentials(broker.metadata, broker.clock)
        with broker.health.waits.begin(f"loading the SASL settings and keys of {listener.name}", is_awaited=True):
            mechanisms = await asyncio.to_thread(load_mechanisms, broker.config, listener.name, store, broker.clock)
        for mechanism in mechanisms.values():
            if mechanism.start is not None:
                mechanism.start(broker.timers, broker.health.waits)
        self.sasl[listener.name] = SaslDialect(kafka, mechanisms, self._sasl_workers, ScramLogins(broker))
        return self.sasl[listener.name]

    def _with_tls(self, listener: Listener, inner: Dialect) -> TlsDialect:
        tls = ServerTls(self._broker.config, listener)
        self._broker.metadata.settings.watch(tls.configure)
        health, name = self._broker.health, f"listener {listener.name}"
        health.add_check(partial(_check_expiry, name, tls))
        host = self._advertised_host(listener) or self._default_host()
        dialect = self.tls[listener.name] = TlsDialect(inner, tls, self._broker, self._tls_workers, host)
        verified_name = host if self._verifies_names(listener) else None
        if verified_name == IPV4_LOOPBACK and self._advertised_host(listener) is None:
            _check_unresolved_host_name(name, tls)
        audience = Audience(host, dialect.rejections)
        watch = CertificateWatch(name, tls, verified_name, health, self._tls_workers, audience)
        health.add_refresh(watch.refresh)
        return dialect

    def _verifies_names(self, listener: Listener) -> bool:
        """Return False if the settings say that clients do not check the name in the certificate."""
        config = self._broker.config
        algorithm = config.for_listener(listener.name).text("ssl.endpoint.identification.algorithm") or ""
        return algorithm.lower() == "https"

    def _advertised_host(self, listener: Listener) -> str | None:
        """Return None if the settings name no host, so that the listener advertises the machine's name."""
        advertised = self._broker.config.advertised_listeners
        return next((one.host for one in advertised if one.name == listener.name and one.host), None)


def _check_unresolved_host_name(subject: str, tls: ServerTls) -> None:
    """127.0.0.1 replaces a host name that does not resolve, and hides the fault, as many certificates have it."""
    host_name = socket.gethostname()
    try:
        is_missing = lacks_name(tls.key_store, host_name)
    except ConfigError:  # `CertificateWatch` reports a certificate that cannot be tried
        return
    if is_missing:
        _log.warning(
            "%s advertises 127.0.0.1, because the host name %s does not resolve. If it did, clients would reject the "
            "certificate, which lacks that name; set advertised.listeners",
            subject,
            host_name,
        )


def _check_expiry(subject: str, tls: ServerTls) -> list[Problem]:
    message = tls.find_expiry_problem()
    return [] if message is None else [Problem(ProblemKind.CERTIFICATE, subject, message, is_outage=True)]
