"""Chooses the listeners through which a broker's console and registry reach it."""

import asyncio
from collections.abc import Sequence

lazy from cryptography.hazmat.primitives.serialization import Encoding

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import Listener
from ottla.server.broker.broker import Broker
from ottla.server.dialects.listener import ProtocolListener
from ottla.server.web.link import ListenerTarget
from ottla.server.web.listening import reachable_host
lazy from ottla.common.security.sasl.server import checks_signatures
lazy from ottla.common.security.tls.server import ServerTls
lazy from ottla.server.dialects.secure import SecureListeners


class ServiceDisabled(RuntimeError):
    """No listener suits the console or the registry. The message says why, and what to change."""


class OwnListeners:
    """The listeners of a started server."""

    def __init__(
        self, config: BrokerConfig, broker: Broker, bound: Sequence[ProtocolListener], secure: SecureListeners | None
    ) -> None:
        self._config = config
        self._broker = broker
        self._bound = bound
        self._secure = secure

    def choose(self, service: str, flag: str, *, is_local: bool, allows_anonymous: bool) -> list[ListenerTarget]:
        """Return the listeners of a service. SASL is preferred, so that people log in. Raises `ServiceDisabled`."""
        usable = [listener for listener in self._config.listeners if self._is_usable(listener)]
        if not usable:
            raise ServiceDisabled(
                f"The {service} needs a Kafka listener that does not require client certificates; "
                f"use `ottla {service}`."
            )
        if logins := self._logins([listener for listener in usable if listener.uses_sasl]):
            return logins
        if any(one.uses_sasl for one in self._config.listeners) and not allows_anonymous:
            raise ServiceDisabled(
                f"The {service} is disabled: every SASL listener requires client certificates, so nobody could log in. "
                f"Run `ottla {service} --login` with a certificate, or pass --{service}-allow-anonymous."
            )
        if not (is_local or allows_anonymous):
            raise ServiceDisabled(
                f"The {service} is disabled: {flag} is not a loopback address and no listener offers a login. "
                f"Add a SASL listener, or pass --{service}-allow-anonymous (ottla.{service}.allow.anonymous)."
            )
        return [self._describe(usable[0], ())]

    async def certificate(self, listener: str) -> bytes:
        """Return a TLS listener's current certificate."""
        assert self._secure is not None
        return await current_certificate(self._secure.tls[listener].tls)

    def _logins(self, listeners: Sequence[Listener]) -> list[ListenerTarget]:
        """Unsigned tokens let anyone in, so they are offered only if there is no other way to log in."""
        internal = (self._config.text("inter.broker.listener.name") or "").upper()
        ordered = sorted(listeners, key=lambda listener: listener.name == internal)
        verified = [self._describe(one, names) for one in ordered if (names := self._verifying_mechanisms(one))]
        return verified or [self._describe(one, ["OAUTHBEARER"]) for one in ordered]

    def _verifying_mechanisms(self, listener: Listener) -> list[str]:
        assert self._secure is not None
        return [
            name
            for name in self._secure.sasl[listener.name].mechanisms
            if name != "OAUTHBEARER" or checks_signatures(self._broker.config.for_listener(listener.name, name))
        ]

    def _is_usable(self, listener: Listener) -> bool:
        tls = self._tls_of(listener)
        return listener.speaks_kafka and not (tls is not None and tls.requires_client_certificate)

    def _tls_of(self, listener: Listener) -> ServerTls | None:
        return self._secure.tls[listener.name].tls if self._secure is not None and listener.uses_tls else None

    def _describe(self, listener: Listener, mechanisms: Sequence[str]) -> ListenerTarget:
        membership, config = self._broker.membership, self._config.for_listener(listener.name)
        port = next(bound.port for bound in self._bound if bound.name == listener.name)
        bound = (reachable_host(listener.host), port)
        own = ((one.host, one.port) for one in membership.brokers(listener.name) if one.node_id == membership.node_id)
        trust = {name: value.strip() for name, value in config.raw.items() if name.startswith("ssl.truststore.")}
        if not config.is_clustered:  # the only peer is this process's own socket
            trust = {"ssl.endpoint.identification.algorithm": "none"}
        return ListenerTarget(
            name=listener.name,
            advertised=next(own, bound),
            bound=bound,
            mechanisms=mechanisms,
            trust=trust if listener.uses_tls else None,
        )


async def current_certificate(tls: ServerTls) -> bytes:
    """Return the certificate in DER, after reloading it if it was renewed."""
    await asyncio.to_thread(tls.context)
    return tls.certificate.public_bytes(Encoding.DER)
