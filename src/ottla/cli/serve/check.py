"""`ottla serve --check`: the parts of a startup that need only the settings, the files they name, and the metadata.

A broker with the same settings may be running, so nothing here binds a port, locks a log directory or joins a cluster.
The check finds neither a wrong `node.id` nor an invalid user in `ottla.scram.initial.users`, and it does not know a
cluster's stored settings. It does use the network if it has to download the signing keys of an OAuth provider.
"""

import argparse
import asyncio
import logging

from ottla.common.clock import SystemClock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.current_config import CurrentConfig
from ottla.common.config.listeners import Listener
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.values import ConfigError
from ottla.common.security.sasl.server import load_mechanisms
from ottla.common.security.tls.server import ServerTls
from ottla.model import METADATA_PARTITION
from ottla.server.broker.security.review import configured_findings
from ottla.server.engines.base import StartError
from ottla.server.engines.expected_logs import read_metadata
from ottla.server.engines.protection import check_protection
from ottla.server.storage.backup.state import read_retention
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.partitions.registry import directory_paths
from ottla.server.web.listening import parse_address
lazy from ottla.cli.serve.port import load_port_tls
lazy from ottla.cli.serve.registry import read_registry_options
lazy from ottla.server.cluster.errors import ClusterError
lazy from ottla.server.cluster.services import read_urls

_log = logging.getLogger("ottla")


def check_settings(config: BrokerConfig, options: argparse.Namespace) -> None:
    """Log the warnings that a startup would. Raises `ConfigError` for what would stop it."""
    for warning in (*config.warnings, *configured_findings(config)):
        _log.warning("%s", warning)
    for listener in config.listeners:
        _check_listener(config, listener)
    if config.is_clustered:
        _check_cluster(config)
    else:
        _check_against_data(config, is_read_only=options.read_only is not None)
    if options.http is not None:
        parse_address("--http", options.http)
        if options.http_tls:
            load_port_tls(config, "http")
    if options.registry is not None:
        parse_address("--registry", options.registry)
        read_registry_options(config, options)


def _check_against_data(config: BrokerConfig, *, is_read_only: bool) -> None:
    """A start refuses settings that protect the data less than those of the last run."""
    files = read_only_filesystem()
    try:
        home = next((path for path in directory_paths(config) if files.exists(f"{path}/{METADATA_PARTITION}")), None)
        if home is None:  # a new broker
            return
        retention, metadata = read_retention(files, home), read_metadata(files, home)
        cause = f"{home} has no readable metadata"
    except OSError as error:
        retention, metadata, cause = "", None, str(error)
    if metadata is None:
        _log.warning("the stored settings cannot be read, so a start may yet refuse a removed setting: %s", cause)
        return
    settings = CurrentConfig(config)
    settings.change(*(metadata.configs(ResourceType.BROKER, name) for name in (str(config.node_id), "")))
    try:
        check_protection(metadata, settings.values, retention, is_read_only=is_read_only)
    except StartError as error:
        raise ConfigError(str(error)) from None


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
