"""`ottla serve --check`: the parts of a startup that need only the settings and the files that they name.

A broker with the same settings may be running, so nothing here binds a port, opens a log directory or joins a cluster.
The check therefore does not know the dynamic settings, and finds neither a wrong `node.id` nor an invalid user in
`ottla.scram.initial.users`. It does use the network if it has to download the signing keys of an OAuth provider.
"""

import argparse
import asyncio
import logging

from ottla.broker.security.review import configured_findings
from ottla.clock import SystemClock
from ottla.config.broker_config import BrokerConfig
from ottla.config.listeners import Listener
from ottla.config.values import ConfigError
from ottla.security.sasl.server import load_mechanisms
from ottla.security.tls.server import ServerTls
from ottla.web.listening import parse_address
lazy from ottla.cli.serve.port import load_port_tls
lazy from ottla.cli.serve.registry import read_registry_options
lazy from ottla.cluster.errors import ClusterError
lazy from ottla.cluster.services import read_urls

_log = logging.getLogger("ottla")


def check_settings(config: BrokerConfig, options: argparse.Namespace) -> None:
    """Log the warnings that a startup would. Raises `ConfigError` for what would stop it."""
    for warning in (*config.warnings, *configured_findings(config)):
        _log.warning("%s", warning)
    for listener in config.listeners:
        _check_listener(config, listener)
    if config.is_clustered:
        _check_cluster(config)
    if options.http is not None:
        parse_address("--http", options.http)
        if options.http_tls:
            load_port_tls(config, "http")
    if options.registry is not None:
        parse_address("--registry", options.registry)
        read_registry_options(config, options)


def _check_cluster(config: BrokerConfig) -> None:
    urls = config.text("ottla.cluster.database") or "", config.text("ottla.cluster.store") or ""
    try:
        *_, ambiguities = asyncio.run(read_urls(*urls))
    except ClusterError as error:
        raise ConfigError(str(error)) from None
    if ambiguities:  # only the database knows whether the cluster exists
        _log.warning("%s. No cluster can be created with such a URL", ambiguities)


def _check_listener(config: BrokerConfig, listener: Listener) -> None:
    try:
        if listener.uses_sasl:
            load_mechanisms(config, listener.name, _NoCredentials(), SystemClock())
        if listener.uses_tls:
            ServerTls(config, listener)
    except ConfigError as error:
        raise ConfigError(f"listener {listener.name}: {error}") from None


class _NoCredentials:
    """An empty `CredentialStore`. The real one is part of the data."""

    def user(self, mechanism: str, name: str) -> None:
        return None

    def token(self, token_id: str) -> None:
        return None
