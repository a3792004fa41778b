"""Build the configuration of `ottla serve` from its flags, properties file and environment."""

import argparse
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from ottla.cli.serve.format_request import requested_properties
from ottla.cli.serve.volumes import Volumes, first_log_dir, is_formatted, is_formatted_by_ottla
from ottla.config import bitnami, container
from ottla.config.asked_protection import check_asked_protection
from ottla.config.broker_config import BrokerConfig, parse_overrides
from ottla.config.declared_topics import DECLARED_TOPICS, valid_declarations, with_declared_topics
from ottla.config.environment import (
    ADDRESS_VARIABLES,
    apache_properties,
    bitnami_properties,
    either_spelling,
    environment_topics,
    environment_warnings,
    needless_variables,
)
from ottla.config.https import defaults_to_https, find_tls_login, serves_other_hosts
from ottla.config.jafka_properties import from_jafka, is_jafka
from ottla.config.listen_flag import listen_properties
from ottla.config.near_misses import check_near_misses
from ottla.config.properties import read_properties, syntax_warnings
from ottla.config.size_cap import POLICY_SETTING, SINGLE_CAP
from ottla.config.sources import SettingsSource, merge_sources
from ottla.config.values import ConfigError
from ottla.storage.logdir.directory import CLUSTER_CACHE_MARKER, META_PROPERTIES
lazy from ottla.storage.backup.serving import complete_backup
lazy from ottla.web.listening import clear_text_warning, parse_address

type Warn = Callable[[str], None]

_CLUSTER_MODE: Final = (
    "Ottla brokers form a cluster only in cluster mode: set ottla.cluster.database and ottla.cluster.store "
    "(see docs/cluster/README.md)"
)
_STORAGE_PREFIXES: Final = (
    "log.",
    "metadata.log.dir",
    "offsets.retention.",
    "ottla.cluster.",
    "config.providers",
    SINGLE_CAP,
    POLICY_SETTING,
)
_FLAG_SETTINGS: Final = {
    "--data": "log.dirs",
    "--read-only": "log.dirs",
    "--http": "ottla.http.address",
    "--http-tls": "ottla.http.tls",
    "--console": "ottla.console.mode",
    "--console-allow-anonymous": "ottla.console.allow.anonymous",
    "--registry": "ottla.registry.address",
    "--registry-tls": "ottla.registry.tls",
    "--registry-allow-anonymous": "ottla.registry.allow.anonymous",
    "--registry-client-config": "ottla.registry.client.config",
}


def read_config(options: argparse.Namespace) -> BrokerConfig:
    """Return the configuration for a parsed command line.

    Raises:
        ConfigError: A setting is invalid.
        OSError: A file cannot be read.
    """
    warnings: list[str] = []
    properties, overridden = merge_sources(_sources(options, warnings.append))
    warnings += overridden
    properties = _with_topics(properties, options.topic, warnings.append)
    if options.read_only is not None and not {"node.id", "broker.id"} & properties.keys():
        properties["node.id"] = stored_node_id(options.read_only)
    if options.container is None:
        config = _configure_on_host(properties, options, warnings.append)
    else:
        config = _configure_in_container(properties, options, warnings.append)
    check_near_misses(config.raw, os.environ, is_container=options.container is not None)
    if options.read_only is None and not config.is_clustered:
        _check_single_node(config, warnings.append)
    config.warnings[:0] = [*warnings, *syntax_warnings(properties)]
    return config


def _configure_on_host(properties: Mapping[str, str], options: argparse.Namespace, warn: Warn) -> BrokerConfig:
    for warning in environment_warnings(os.environ, is_container=False):
        warn(warning)
    config = _with_state_directory(properties, options, warn)
    names_zookeeper = either_spelling(os.environ, "ZOOKEEPER_CONNECT") or config.raw.get("zookeeper.connect")
    if names_zookeeper and options.read_only is None and not config.is_clustered:
        warn(f"zookeeper.connect: this broker runs on its own. {_CLUSTER_MODE}")
    return config


def _configure_in_container(configured: Mapping[str, str], options: argparse.Namespace, warn: Warn) -> BrokerConfig:
    """Add the defaults of Kafka's images, and report the volumes and variables that stay unused."""
    is_clustered = bool(configured.get("ottla.cluster.database", "").strip())
    volumes = Volumes()
    address = container.address_properties(configured, os.environ)
    properties = {**configured, **address}
    properties |= container.listener_properties(properties, os.environ)
    properties |= container.zookeeper_defaults(properties, os.environ)
    if not {"log.dirs", "log.dir"} & properties.keys():
        # A cluster's broker has only a cache, which needs no volume.
        properties["log.dirs"] = options.container if is_clustered else volumes.choose_log_dir(options.container)
    properties |= requested_properties(properties, None if is_clustered else first_log_dir(properties))
    # An operator who has lost a password overrides the listeners, and leaves the container's variables as they are.
    has_own_listeners = "listeners" in parse_overrides(options.override)
    if bitnami.is_for_bitnami(os.environ):
        listeners = BrokerConfig.from_properties(properties).listeners
        if not has_own_listeners or any(listener.is_secured for listener in listeners):
            properties = bitnami.protection_properties(properties, listeners, os.environ)
    config = _with_state_directory(properties, options, warn)
    if not has_own_listeners:
        check_asked_protection(config, os.environ)

    if _holds_unused_data(options.container, config):
        warn(f"the data in {options.container} is not served: log.dirs is {','.join(config.log_dirs)}")
    for warning in () if is_clustered else volumes.unused_warnings(config.log_dirs):
        warn(warning)
    _report_variables(config, warn, has_used_address=bool(address))
    return config


def _report_variables(config: BrokerConfig, warn: Warn, *, has_used_address: bool) -> None:
    """Warn of each variable that needs action. The others share one line, so that they bury no other warning."""
    environment = dict(os.environ)
    if has_used_address:
        environment = {name: text for name, text in environment.items() if not re.fullmatch(ADDRESS_VARIABLES, name)}
    for warning in environment_warnings(environment, is_container=True):
        warn(warning)
    # Only the user knows whether the file has further brokers, which ZooKeeper would have joined into a cluster.
    note = "" if config.is_clustered else " (this broker runs on its own)"
    needless = needless_variables(environment)
    config.warn_of_ignored([name + note if name.endswith("_ZOOKEEPER_CONNECT") else name for name in needless])


def read_storage_config(options: argparse.Namespace) -> BrokerConfig:
    """Return only the settings that say where the data is and how long it is kept. Raises as `read_config`.

    The others may need secrets from the broker's environment, which a backup job does not have.
    """
    properties, _ = merge_sources(_sources(options, _ignore))
    if is_jafka(properties):
        properties = from_jafka(properties)
    needed = {name: value for name, value in properties.items() if name.startswith(_STORAGE_PREFIXES)}
    return _with_state_directory(needed, options, _ignore)


def adopt_web_settings(options: argparse.Namespace, config: BrokerConfig) -> None:
    """Give the flags of the console and the registry the values of their settings. Raises `ConfigError`."""
    http, registry = config.text("ottla.http.address"), config.text("ottla.registry.address")
    options.http = _choose_address("ottla.http.address", http, options.http)
    options.registry = _choose_address("ottla.registry.address", registry, options.registry)
    options.http_tls = config.boolean("ottla.http.tls") or defaults_to_https("http", config.raw, config.listeners)
    options.console = config.text("ottla.console.mode")
    options.console_allow_anonymous = config.boolean("ottla.console.allow.anonymous")
    options.console_allow_host = [*config.items("ottla.console.allow.hosts"), *options.console_allow_host]
    options.registry_tls = config.boolean("ottla.registry.tls") or defaults_to_https(
        "registry", config.raw, config.listeners
    )
    options.registry_allow_anonymous = config.boolean("ottla.registry.allow.anonymous")
    options.registry_allow_host = [*config.items("ottla.registry.allow.hosts"), *options.registry_allow_host]
    options.registry_client_config = config.text("ottla.registry.client.config") or None
    config.warnings += _clear_text_warnings(config)


def parse_read_only(directories: str) -> str:
    """Return the value of `--read-only` as `log.dirs`, with all log directories of a backup."""
    return ",".join(complete_backup([path.strip() for path in directories.split(",")]))


def _choose_address(setting: str, address: str | None, flag_value: str | None) -> str | None:
    if not address or address == flag_value:  # opening the port reports an invalid flag
        return flag_value
    parse_address(setting, address)
    return address


def _clear_text_warnings(config: BrokerConfig) -> Iterator[str]:
    """Warn if other hosts log in without TLS, unless the operator has turned TLS off on purpose."""
    if find_tls_login(config.listeners) or not any(listener.uses_sasl for listener in config.listeners):
        return
    for port, service in (("http", "console"), ("registry", "registry")):
        is_undecided = config.explicit(f"ottla.{port}.tls") is None
        if is_undecided and serves_other_hosts(port, config.raw):
            remedy = f"set ottla.{port}.tls=true, or to false if a proxy adds TLS"
            yield clear_text_warning(service, config.raw[f"ottla.{port}.address"], remedy)


def _ignore(warning: str) -> None:
    """The broker logs the warnings about its settings."""


def _with_state_directory(properties: Mapping[str, str], options: argparse.Namespace, warn: Warn) -> BrokerConfig:
    """Use `--state-dir` unless the settings name data directories that are safe to use."""
    config, directory = BrokerConfig.from_properties(properties), options.state_dir
    if directory is None or options.data is not None or options.read_only is not None:
        return config
    if {"log.dirs", "log.dir"} & properties.keys():
        objection = _object_to_log_dirs(config, directory)
        if objection is None:
            return config
        warn(f"log.dirs={','.join(config.log_dirs)} is ignored, because {objection}")
    return BrokerConfig.from_properties({**properties, "log.dirs": directory})


def _object_to_log_dirs(config: BrokerConfig, directory: str) -> str | None:
    """The unit of 0.8.0 overrode `log.dirs`, so a file may have a value that never applied, such as Kafka's example."""
    has_data = is_formatted(directory) or os.path.exists(os.path.join(directory, CLUSTER_CACHE_MARKER))
    if has_data and not _is_used(directory, config):
        return (
            f"the data is in {directory}; add that directory to the setting, or stop the broker and move its contents"
        )
    if any(map(_is_temporary, config.log_dirs)) and not _is_temporary(directory):
        return f"a service loses its temporary files when it stops; the data is in {directory}"
    return None


def _is_temporary(path: str) -> bool:
    return os.path.join(os.path.abspath(path), "").startswith(("/tmp/", "/var/tmp/"))


def _with_topics(properties: Mapping[str, str], flags: Iterable[str], warn: Warn) -> dict[str, str]:
    """An invalid entry of the variable does not fail startup, as in wurstmeister's image and in Ottla 0.3."""
    entries = valid_declarations(
        environment_topics(os.environ), lambda error: warn(f"an entry of KAFKA_CREATE_TOPICS is ignored: {error}")
    )
    others = dict(properties)
    return with_declared_topics(others, [*entries, others.pop(DECLARED_TOPICS, ""), *flags])


def _sources(options: argparse.Namespace, warn: Warn) -> list[SettingsSource]:
    """Return the sources of settings. This order decides which one wins: each overrides those before it.

    Bitnami's mounted file overrides the variables, because that image ignores them if it finds the file.
    """
    is_container = options.container is not None
    bitnami_variables = bitnami_properties(os.environ)
    sources = [
        *_mounted_files(container.MOUNTED_PROPERTIES if is_container else (), warn),
        SettingsSource("KAFKA_CFG_*", bitnami_variables),
        SettingsSource("CLUSTER_ID", container.cluster_id_properties(os.environ, is_container=is_container)),
        SettingsSource("the environment", apache_properties(os.environ)),
        SettingsSource(container.SECRETS, container.secret_properties(os.environ) if is_container else {}),
        *_mounted_files([bitnami.mounted_properties(os.environ)] if is_container else (), warn),
        *([] if options.properties is None else [_file_source(options.properties, warn)]),
        *_flag_sources(options),
        SettingsSource("-o", parse_overrides(options.override)),
    ]
    if bitnami_variables:
        others, _ = merge_sources(source for source in sources if source.properties is not bitnami_variables)
        _keep_existing_data(bitnami_variables, others, options.container, warn)
    if options.listen is not None:  # one of the flags, but it depends on all other settings
        changes = listen_properties(options.listen, merge_sources(sources)[0])
        if "listeners" in sources[-1].properties:  # -o wins, and its listeners need their other settings
            changes = {"listeners": changes["listeners"]}
        sources.insert(-1, SettingsSource("--listen", changes))
    return sources


def _mounted_files(paths: Iterable[str], warn: Warn) -> list[SettingsSource]:
    return [_file_source(path, warn) for path in paths if os.path.lexists(path)]


def _flag_sources(options: argparse.Namespace) -> Iterator[SettingsSource]:
    for flag, setting in _FLAG_SETTINGS.items():
        value = getattr(options, flag.removeprefix("--").replace("-", "_"))
        if value not in (None, False):
            yield SettingsSource(flag, {setting: "true" if value is True else value})


def _file_source(path: str, warn: Warn) -> SettingsSource:
    return SettingsSource(path, read_properties(path, warn))


def _keep_existing_data(variables: dict[str, str], others: Mapping[str, str], volume: str | None, warn: Warn) -> None:
    """Remove the Bitnami settings that would cut off data from a release that did not read them."""
    directory = (
        others.get("log.dirs") or others.get("log.dir") or volume or BrokerConfig.from_properties({}).log_dirs[0]
    )
    moves = [name for name in ("log.dirs", "log.dir") if name in variables and "log.dirs" not in others]
    if not is_formatted(directory) or any(is_formatted(variables[name]) for name in moves):
        return
    node_id = stored_node_id(directory)
    if node_id != others.get("node.id", others.get("broker.id", "1")).strip():
        return
    for name in moves + [name for name in ("node.id", "broker.id") if variables.get(name, node_id).strip() != node_id]:
        del variables[name]
        warn(f"KAFKA_CFG_{name.upper().replace('.', '_')} is ignored: {directory} holds the data of node {node_id}")


def _check_single_node(config: BrokerConfig, warn: Warn) -> None:
    """Refuse one node of a Kafka cluster: each would report ready and keep a different part of the records."""
    voters = config.items(name := "controller.quorum.voters")
    controllers = set(voters or config.items(name := "controller.quorum.bootstrap.servers"))
    is_broker_only = config.explicit("process.roles") == ("broker",)
    is_remote = is_broker_only or any(int(voter.partition("@")[0]) != config.node_id for voter in voters)
    remedy = f"but {_CLUSTER_MODE}, or remove the setting to run one independent broker"
    if len(controllers) > 1 or (controllers and is_remote):
        problem = f"{name}: this describes a Kafka cluster of several nodes, {remedy}"
        if not any(map(is_formatted_by_ottla if len(controllers) > 1 else is_formatted, config.log_dirs)):
            raise ConfigError(problem)
        warn(problem)  # it may be the only broker, and has been running


def _holds_unused_data(directory: str, config: BrokerConfig) -> bool:
    return is_formatted(directory) and not _is_used(directory, config)


def _is_used(directory: str, config: BrokerConfig) -> bool:
    used = filter(None, [*config.log_dirs, config.text("metadata.log.dir")])
    return os.path.realpath(directory) in map(os.path.realpath, used)


def stored_node_id(directories: str) -> str:
    """Return the node id of the first directory, or the default if it has none."""
    path = os.path.join(directories.split(",", maxsplit=1)[0].strip(), META_PROPERTIES)
    try:
        return read_properties(path).get("node.id", "1")
    except OSError:  # startup reports the cause
        return "1"
