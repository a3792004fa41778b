"""The broker's side of `ottla serve --http`. Imported only with that option."""

import argparse
import asyncio
import logging

from ottla.cli.serve.port import ChildPort, load_port_tls
from ottla.server.dialects.own_listeners import ServiceDisabled
from ottla.server.server import Server
from ottla.server.web.link import Calls, ConsoleTarget
from ottla.server.web.listening import is_loopback
lazy from ottla.cli.serve.registry import RegistryPort


class HttpPort(ChildPort):
    """Serves a broker's metrics, health checks and console."""

    def __init__(self, server: Server, options: argparse.Namespace, registry: RegistryPort | None) -> None:
        log = logging.getLogger("ottla.server.console")
        tls = load_port_tls(server.config, "http") if options.http_tls else None
        super().__init__(server, "--http", options.http, "ottla.server.console.embedded.worker", log, tls)
        self._options = options
        self._registry = registry

    def _calls(self) -> Calls:
        return {
            "ping": lambda: asyncio.sleep(0),
            "readiness": self._readiness,
            "metrics": self._metrics,
            "clients": self._clients,
            **({} if self._registry is None else {"registry_certificate": self._registry.certificate}),
        }

    def announce(self) -> list[str]:
        target = self._choose_target()
        self._target.set_result(target)
        if isinstance(target, ConsoleTarget):
            return [f"ottla console on {self.url}"]
        if self._options.console != "off":
            self._log.warning(target)
        return [f"ottla metrics on {self.url}/metrics"]

    def _choose_target(self) -> ConsoleTarget | str:
        """Return the console's configuration, or why there is no console."""
        options, registry = self._options, self._registry
        if options.console == "off":
            return "The console is turned off (--console off)."
        try:
            listeners = self._server.own_listeners().choose(
                "console",
                "--http",
                is_local=is_loopback(self._socket),
                allows_anonymous=options.console_allow_anonymous,
            )
        except ServiceDisabled as reason:
            return str(reason)
        is_read_only = options.console == "read-only" or options.read_only is not None
        registry_url = None if registry is None or isinstance(registry.target, str) else registry.url
        return ConsoleTarget(
            listeners, is_read_only, options.console_allow_host, registry_url, options.console_allow_anonymous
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
