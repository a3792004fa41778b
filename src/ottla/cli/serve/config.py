"""Build the configuration of `ottla serve` from this process's command line, environment and files."""

import argparse
import os
from collections.abc import Iterator
from typing import Final

from ottla.cli.serve.settings.decide import decide
from ottla.cli.serve.settings.decision import Decision
from ottla.cli.serve.settings.files import Files
from ottla.cli.serve.settings.sources import configured_properties
from ottla.cli.serve.settings.volumes import read_mount_points, state_directory_properties
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.https import defaults_to_https, find_tls_login, serves_other_hosts
from ottla.common.config.jafka_properties import from_jafka, is_jafka
lazy from ottla.server.storage.backup.serving import complete_backup
lazy from ottla.server.web.listening import clear_text_warning, parse_address

_STORAGE_PREFIXES: Final = ("log.", "metadata.log.dir", "offsets.retention.", "ottla.cluster.", "config.providers")


def read_config(options: argparse.Namespace) -> BrokerConfig:
    """Raises `OSError` for an unreadable file, or `ConfigError` for the first refusal, with the others as notes."""
    decision = decide(options, os.environ, {} if options.container is None else read_mount_points(), Files())
    if decision.refusals:
        first, *further = decision.refusals
        for refusal in further:
            first.add_note(str(refusal))
        raise first
    decision.config.warnings[:] = decision.warnings
    return decision.config


def read_storage_config(options: argparse.Namespace) -> BrokerConfig:
    """Return only the settings that say where the data is and how long it is kept. Raises `OSError` or `ConfigError`.

    The others may need secrets from the broker's environment, which a backup job does not have.
    """
    decision = Decision(options, os.environ, {}, Files())  # the broker reports its warnings and refusals
    properties = configured_properties(decision)
    if is_jafka(properties):
        properties = from_jafka(properties)
    needed = {name: value for name, value in properties.items() if name.startswith(_STORAGE_PREFIXES)}
    return BrokerConfig.from_properties(needed | state_directory_properties(needed, decision))


def adopt_web_settings(options: argparse.Namespace, config: BrokerConfig) -> None:
    """Give the flags of the console and the registry the values of their settings. Raises `ConfigError`."""
    addresses = {"http": config.text("ottla.http.address"), "registry": config.text("ottla.registry.address")}
    tls = {"http": config.boolean("ottla.http.tls"), "registry": config.boolean("ottla.registry.tls")}
    for port, address in addresses.items():
        if address and address != getattr(options, port):  # a flag's address is checked when its port opens
            parse_address(f"ottla.{port}.address", address)
            setattr(options, port, address)
        setattr(options, f"{port}_tls", tls[port] or defaults_to_https(port, config.raw, config.listeners))
    options.console = config.text("ottla.console.mode")
    options.console_allow_anonymous = config.boolean("ottla.console.allow.anonymous")
    options.console_allow_host = [*config.items("ottla.console.allow.hosts"), *options.console_allow_host]
    options.registry_allow_anonymous = config.boolean("ottla.registry.allow.anonymous")
    options.registry_allow_host = [*config.items("ottla.registry.allow.hosts"), *options.registry_allow_host]
    options.registry_client_config = config.text("ottla.registry.client.config") or None
    config.warnings += _clear_text_warnings(config)


def parse_read_only(directories: str) -> str:
    """Return the value of `--read-only` as `log.dirs`, with all log directories of a backup."""
    return ",".join(complete_backup([path.strip() for path in directories.split(",")]))


def _clear_text_warnings(config: BrokerConfig) -> Iterator[str]:
    """Warn if other hosts log in without TLS, unless the operator has turned TLS off on purpose."""
    if find_tls_login(config.listeners) or not any(listener.uses_sasl for listener in config.listeners):
        return
    for port, service in (("http", "console"), ("registry", "registry")):
        is_undecided = config.explicit(f"ottla.{port}.tls") is None
        if is_undecided and serves_other_hosts(port, config.raw):
            remedy = f"set ottla.{port}.tls=true, or to false if a proxy adds TLS"
            yield clear_text_warning(service, config.raw[f"ottla.{port}.address"], remedy)
