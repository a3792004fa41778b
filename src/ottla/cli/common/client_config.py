"""The client configuration of the running command.

In increasing precedence: the command's defaults, OTTLA_BOOTSTRAP and OTTLA_REGISTRY, the profile, `--config` files,
`-X`, and dedicated flags such as `-b` and `--acks`.
"""

import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

import click
from click.core import ParameterSource

from ottla.cli.common.log_format import StandardErrorLog
from ottla.cli.common.output import describe_os_error, warn
from ottla.client.config.properties import ClientProperties, canonical_name
from ottla.client.network.metadata import parse_bootstrap
from ottla.common.config.properties import read_properties, syntax_warnings
from ottla.common.config.values import ConfigError
from ottla.common.inputs.doubts import Refusal
lazy from ottla.client.config.profiles import read_profile
lazy from ottla.client.config.property_rules import CLIENT_CERTIFICATES
lazy from ottla.toolkit.manage.misspellings import meant_property

_SOURCES: Final = "ottla.property_sources"
_REPORTED_BY_COMMANDS: Final = ("ottla.client.config.properties", "ottla.client.producer.router")
"""Loggers whose warnings the commands word themselves: unused properties, and timestamps in seconds."""
_COMMON_FLAGS: Final = {
    "bootstrap": "bootstrap.servers",
    "registry": "schema.registry.url",
    "use_bootstrap_address": "ottla.use.bootstrap.address",
}


def load_properties(
    profile: str | None, files: Sequence[str], overrides: Mapping[str, str], *, refuses_misspellings: bool
) -> ClientProperties:
    """Read and validate the running command's properties. Raises `click.UsageError` or `ConfigError`."""
    try:
        sources = [
            *([read_profile(profile)] if profile else []),
            *(read_properties(file, warn) for file in files),
            overrides,
        ]
    except OSError as error:
        raise click.UsageError(f"cannot read {describe_os_error(error)}") from None
    for source in sources:
        for warning in syntax_warnings(source):
            warn(warning)
    click.get_current_context().meta[_SOURCES] = sources
    sources.insert(0, _temporary_login(client_properties()))
    properties = client_properties()
    if refuses_misspellings:
        check_ignored(properties)
    else:
        warn_ignored(properties)
    return properties


def _temporary_login(given: ClientProperties) -> dict[str, str]:
    """Return the credentials of `ottla run --secure`, but only for a command that connects to its brokers."""
    try:
        login = read_properties(os.environ["OTTLA_JAVA_CONFIG"])
    except KeyError, OSError:
        return {}
    nodes, wanted = _addresses(login.pop("bootstrap.servers", "")), _addresses(given.bootstrap or "")
    if not (wanted and wanted <= nodes):
        return {}
    if given.get("sasl.username"):
        login.pop("sasl.jaas.config", None)
    return login


def _addresses(bootstrap: str) -> set[tuple[str, int]]:
    try:
        return {("127.0.0.1" if host == "localhost" else host, port) for host, port in parse_bootstrap(bootstrap)}
    except ValueError:
        return set()


def client_properties(**flags: str) -> ClientProperties:
    """Return the running command's properties; outside a command there are none.

    Args:
        flags: For each parameter of the command, the property that it overrides when the user gives it.
    """
    context = click.get_current_context(silent=True)
    if context is None:
        return ClientProperties()
    flags |= _COMMON_FLAGS
    sources = context.meta.get(_SOURCES, ())
    # The protocol in OTTLA_BOOTSTRAP belongs to that address, not to the cluster of a profile or file.
    has_address = any(canonical_name(name) == "bootstrap.servers" for source in sources for name in source)
    defaults = {} if has_address else {"bootstrap.servers": context.params.get("bootstrap")}
    defaults["schema.registry.url"] = context.params.get("registry")
    given = {name: context.params[parameter] for parameter, name in flags.items() if is_given(parameter)}
    return ClientProperties(defaults, *sources, given)


def is_given(parameter: str) -> bool:
    """Return whether the user set this parameter on the command line."""
    return click.get_current_context().get_parameter_source(parameter) is ParameterSource.COMMANDLINE


def check_ignored(properties: ClientProperties) -> None:
    """Warn about each unused property, and raise `Refusal` for a misspelled one.

    With a misspelled `bootstrap.servers`, a command would change the wrong cluster.
    """
    for name in properties.ignored:
        if meant := meant_property(name):
            raise Refusal(f"unknown client property {name!r}; did you mean {meant}?")
    warn_ignored(properties)


def warn_ignored(properties: ClientProperties) -> None:
    """Warn about each unused property, as Kafka's tools do. Raises `ConfigError` for a misspelled protocol."""
    for name in properties.ignored:
        if meant_property(name) == "security.protocol":  # ignoring it would connect in plaintext
            raise ConfigError(f"unknown client property {name!r}; did you mean security.protocol?")
    for warning in properties.warnings:
        warn(warning)


@contextmanager
def client_logging(*, is_verbose: bool) -> Iterator[None]:
    """Write the client's warnings to stderr, and its request trace if `is_verbose`."""
    logger = logging.getLogger("ottla.client")
    handler = StandardErrorLog()
    handler.addFilter(lambda record: record.name not in _REPORTED_BY_COMMANDS)
    level = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.DEBUG if is_verbose else logging.WARNING)
    try:
        yield
    finally:
        logger.setLevel(level)
        logger.removeHandler(handler)


def has_client_certificate() -> bool:
    """Return whether the running command logs in to its cluster with a certificate."""
    properties = client_properties()
    return properties.get("security.protocol", "").endswith("SSL") and any(map(properties.get, CLIENT_CERTIFICATES))
