"""Build the configuration of `ottla serve` from its flags, properties file and environment."""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator

from ottla.config import container
from ottla.config.broker_config import BrokerConfig, environment_properties, parse_overrides
from ottla.config.properties import read_properties, syntax_warnings
from ottla.config.sources import Source, merge_sources
from ottla.storage.logdir.directory import META_PROPERTIES


def read_config(options: argparse.Namespace) -> BrokerConfig:
    """Return the configuration for a parsed command line.

    Raises:
        ConfigError: A setting is invalid.
        OSError: A file cannot be read.
    """
    properties, warnings = merge_sources(_sources(options))
    if options.read_only is not None and not {"node.id", "broker.id"} & properties.keys():
        properties["node.id"] = stored_node_id(options.read_only)
    if options.container is not None:
        properties |= container.container_defaults(properties, os.environ, options.container)
    config = BrokerConfig.from_properties(properties)
    if options.container is not None and _holds_unused_data(options.container, config):
        warnings.append(f"the data in {options.container} is not served: log.dirs is {','.join(config.log_dirs)}")
    config.warnings[:0] = [*warnings, *syntax_warnings(properties)]
    return config


def _sources(options: argparse.Namespace) -> Iterator[Source]:
    """Yield the sources from the lowest precedence to the highest."""
    is_container = options.container is not None
    if is_container and os.path.lexists(container.MOUNTED_PROPERTIES):
        yield _file_source(container.MOUNTED_PROPERTIES)
    yield Source("CLUSTER_ID", container.cluster_id_properties(os.environ, is_container=is_container))
    yield Source("the environment", environment_properties(os.environ))
    if is_container:
        yield Source(container.SECRETS, container.secret_properties(os.environ))
    if options.properties is not None:
        yield _file_source(options.properties)
    if options.data is not None:
        yield Source("--data", {"log.dirs": options.data})
    if options.read_only is not None:
        yield Source("--read-only", {"log.dirs": options.read_only})
    if options.listen is not None:
        yield Source("--listen", {"listeners": f"PLAINTEXT://{options.listen}"})
    yield Source("-o", parse_overrides(options.override))


def _file_source(path: str) -> Source:
    return Source(path, read_properties(path))


def _holds_unused_data(directory: str, config: BrokerConfig) -> bool:
    is_used = os.path.realpath(directory) in map(os.path.realpath, config.log_dirs)
    return not is_used and os.path.exists(os.path.join(directory, META_PROPERTIES))


def stored_node_id(directories: str) -> str:
    """Return the node id of the first directory, or the default if it has none."""
    path = os.path.join(directories.split(",", maxsplit=1)[0].strip(), META_PROPERTIES)
    try:
        return read_properties(path).get("node.id", "1")
    except OSError:  # startup reports the cause
        return "1"
