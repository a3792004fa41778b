"""The broker's side of `ottla serve --registry`. Imported only with that option."""

import argparse
import logging
from collections.abc import Awaitable, Callable
from functools import cached_property, partial
from typing import Any, NamedTuple

from ottla.cli.serve.port import ChildPort, PortTls, load_port_tls
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.values import ConfigError
from ottla.common.schemas.extra import MissingExtra, require_extra
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.loop import run_steps
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.own_listeners import ServiceDisabled, current_certificate
from ottla.server.registry.storage.broker_topic import BrokerTopic
from ottla.server.registry.storage.linked_topic import serve_call
from ottla.server.server import Server
from ottla.server.web.link import Calls, OwnRegistry
from ottla.server.web.listening import is_loopback
lazy from ottla.client.config.properties import ClientProperties
lazy from ottla.common.config.properties import read_properties


class RegistryOptions(NamedTuple):
    """What the options `--registry-client-config` and `--registry-tls` have loaded."""

    client: dict[str, str] | None
    tls: PortTls | None


def read_registry_options(config: BrokerConfig, options: argparse.Namespace) -> RegistryOptions:
    """Raises `ConfigError`, also if the registry's extra is not installed."""
    try:
        require_extra()
    except MissingExtra as error:
        raise ConfigError(f"--registry: {error}") from None
    client = _read_client_config(options.registry_client_config)
    return RegistryOptions(client, load_port_tls(config, "registry") if options.registry_tls else None)


class RegistryPort(ChildPort):
    """Serves a broker's schema registry."""

    def __init__(self, server: Server, options: argparse.Namespace) -> None:
        self._options = options
        self._client, tls = read_registry_options(server.config, options)
        log = logging.getLogger("ottla.server.registry")
        super().__init__(server, "--registry", options.registry, "ottla.server.registry.worker", log, tls)

    def _calls(self) -> Calls:
        return {"topic": partial(serve_call, BrokerTopic(self._run))}

    def _run(self, steps: Callable[[Broker], Steps[Any]]) -> Awaitable[Any]:
        return run_steps(self._server.broker.time_slices, steps(self._server.broker))

    async def certificate(self) -> bytes:
        assert self._tls is not None
        return await current_certificate(self._tls.loaded)

    def announce(self) -> list[str]:
        self._target.set_result(self.target)
        if isinstance(self.target, str):
            self._log.warning(self.target)
            return []
        return [f"ottla registry on {self.url}"]

    @cached_property
    def target(self) -> OwnRegistry | str:
        """The registry's configuration, or why it is disabled. Available once the broker has started."""
        options, is_clustered = self._options, self._server.config.is_clustered
        try:
            listeners = self._server.own_listeners().choose(
                "registry",
                "--registry",
                is_local=is_loopback(self._socket),
                allows_anonymous=options.registry_allow_anonymous,
            )
        except ServiceDisabled as reason:
            return str(reason)
        if is_clustered and listeners[0].mechanisms and self._client is None:
            return (
                "The registry is disabled: in a cluster with SASL it needs credentials of its own for the topic "
                "_schemas. Pass them with --registry-client-config FILE, or set ottla.registry.client.config."
            )
        return OwnRegistry(
            listeners,
            has_acls=self._server.broker.authorizer is not None,
            allowed_hosts=options.registry_allow_host,
            client={} if is_clustered and self._client is None else self._client,
            allows_anonymous=options.registry_allow_anonymous,
        )


def _read_client_config(path: str | None) -> dict[str, str] | None:
    if path is None:
        return None
    try:
        properties = read_properties(path)
        ClientProperties(properties).cluster_settings()  # fail now, rather than in the child process
    except OSError as error:
        raise ConfigError(
            f"ottla.registry.client.config or --registry-client-config: cannot read {path}: {error.strerror}"
        ) from None
    return properties
