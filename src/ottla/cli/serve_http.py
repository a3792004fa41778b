"""The broker's side of `ottla serve --http`. Imported only with that option."""

from __future__ import annotations

import argparse
import asyncio
import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Self

from ottla.config.listeners import Listener
from ottla.server import Server, StartError
from ottla.web.link import Calls, ConsoleTarget, ListenerTarget
from ottla.web.listening import CannotListen, is_loopback, listen, reachable_host, url_of
from ottla.web.supervisor import supervise

if TYPE_CHECKING:
    from ottla.security.tls.server import ServerTls

_log = logging.getLogger("ottla.console")


class HttpPort:
    """Serves a broker's HTTP port while the context is active. Raises `ConfigError` or `StartError`."""

    def __init__(self, server: Server, options: argparse.Namespace) -> None:
        self._server = server
        self._options = options
        try:
            self._socket = listen("--http", options.http)
        except CannotListen as error:
            raise StartError(str(error)) from None
        self._target: asyncio.Future[ConsoleTarget | str] = asyncio.get_running_loop().create_future()

    async def __aenter__(self) -> Self:
        calls: Calls = {
            "console": lambda: asyncio.shield(self._target),
            "ping": lambda: asyncio.sleep(0),
            "readiness": self._readiness,
            "metrics": self._metrics,
            "clients": self._clients,
            "certificate": self._certificate,
        }
        self._supervisor = asyncio.create_task(supervise("ottla.console.embedded.worker", self._socket, calls, _log))
        await asyncio.sleep(0)  # spawn the process before recovery occupies the loop
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        self._socket.close()

    def announce(self) -> str:
        """Tell the HTTP process that the broker has started, and return the line that names the URL."""
        target = self._choose_target()
        self._target.set_result(target)
        if isinstance(target, ConsoleTarget):
            return f"ottla console on {url_of(self._socket)}"
        if self._options.console != "off":
            _log.warning(target)
        return f"ottla metrics on {url_of(self._socket)}/metrics"

    def _choose_target(self) -> ConsoleTarget | str:
        """Return the console's listeners, or why there is no console. SASL is preferred, so that people log in."""
        if self._options.console == "off":
            return "The console is turned off (--console off)."
        usable = [listener for listener in self._server.config.listeners if self._is_usable(listener)]
        if not usable:
            return "The console needs a Kafka listener that does not require client certificates; use `ottla console`."
        is_read_only = self._options.console == "read-only" or self._options.read_only is not None
        if logins := self._logins([listener for listener in usable if listener.uses_sasl]):
            return ConsoleTarget(logins, is_read_only, self._options.console_allow_host)
        if any(one.uses_sasl for one in self._server.config.listeners) and not self._options.console_allow_anonymous:
            return (
                "The console is disabled: every SASL listener requires client certificates, so nobody could log in. "
                "Run `ottla console --login` with a certificate, or pass --console-allow-anonymous."
            )
        if not (is_loopback(self._socket) or self._options.console_allow_anonymous):
            return (
                "The console is disabled: --http is not a loopback address and no listener offers a login. "
                "Add a SASL listener, or pass --console-allow-anonymous."
            )
        return ConsoleTarget([self._describe(usable[0], ())], is_read_only, self._options.console_allow_host)

    def _logins(self, listeners: Sequence[Listener]) -> list[ListenerTarget]:
        """Unsigned tokens let anyone in, so they are offered only if there is no other way to log in."""
        config = self._server.config
        internal = (config.text("inter.broker.listener.name") or "").upper()
        ordered = sorted(listeners, key=lambda listener: listener.name == internal)
        verified = [self._describe(one, names) for one in ordered if (names := self._verifying_mechanisms(one))]
        return verified or [self._describe(one, ["OAUTHBEARER"]) for one in ordered]

    def _verifying_mechanisms(self, listener: Listener) -> list[str]:
        from ottla.security.sasl.server import checks_signatures

        config = self._server.broker.config.for_listener(listener.name)
        return [
            name
            for name in config.items("sasl.enabled.mechanisms")
            if name != "OAUTHBEARER" or checks_signatures(config.for_listener(listener.name, name))
        ]

    def _is_usable(self, listener: Listener) -> bool:
        tls = self._tls_of(listener)
        return listener.speaks_kafka and not (tls is not None and tls.requires_client_certificate)

    def _tls_of(self, listener: Listener) -> ServerTls | None:
        secure = self._server.secure_listeners
        return secure.tls[listener.name].tls if secure is not None and listener.uses_tls else None

    def _describe(self, listener: Listener, mechanisms: Sequence[str]) -> ListenerTarget:
        membership, config = self._server.broker.membership, self._server.config.for_listener(listener.name)
        port = next(bound.port for bound in self._server.listeners if bound.name == listener.name)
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

    async def _readiness(self) -> list[str]:
        return self._server.readiness_problems()

    async def _metrics(self) -> bytes:
        assert self._server.metrics is not None
        return await self._server.metrics.render()

    async def _clients(self) -> list[dict[str, object]]:
        """Return dicts: unpickling the broker's own types would import it into the HTTP process."""
        assert self._server.metrics is not None
        return [
            client._asdict() | {"failures": [failure._asdict() for failure in client.failures]}
            for client in self._server.metrics.clients.snapshot()
        ]

    async def _certificate(self, listener: str) -> bytes:
        from cryptography.hazmat.primitives.serialization import Encoding

        assert self._server.secure_listeners is not None
        tls = self._server.secure_listeners.tls[listener].tls
        await asyncio.to_thread(tls.context)  # reloads a renewed certificate
        return tls.certificate.public_bytes(Encoding.DER)
