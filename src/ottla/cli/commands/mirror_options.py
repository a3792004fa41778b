"""The options that the `ottla mirror` commands share: the source's address and credentials, and the selection."""

from collections.abc import Callable, Sequence
from functools import wraps
from typing import Any, NamedTuple, cast

import click

from ottla.cli.common.client_config import check_ignored
from ottla.cli.common.options import parse_settings, with_options
from ottla.cli.common.output import describe_os_error, warn
from ottla.client.config.profiles import read_profile
from ottla.client.config.properties import ClientProperties
from ottla.client.network.cluster_settings import TOOL_CALL_TIMEOUT_MS, ClusterSettings
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.common.config.properties import read_properties, syntax_warnings
from ottla.common.config.values import ConfigError
from ottla.toolkit.mirror.model import ACLS, GROUPS, QUOTAS, Selection
from ottla.toolkit.mirror.side import Side

_DEFAULTS = ClusterSettings(
    connection=ConnectionSettings(client_id="ottla-mirror", connect_timeout_ms=5_000),
    api_timeout_ms=5_000,
    min_call_timeout_ms=TOOL_CALL_TIMEOUT_MS,
    failover_timeout_ms=30_000,
)


class SourceOptions(NamedTuple):
    """The source's client properties. It inherits none from the target, so that no credentials reach the wrong one."""

    address: str | None
    settings: ClusterSettings

    def side(self, address: str | None = None) -> Side:
        return Side(address or self.address or "", self.settings)


def _read_source(address: str | None, profile: str | None, files: Sequence[str], pairs: Sequence[str]) -> SourceOptions:
    try:
        sources = [*([read_profile(profile)] if profile else []), *(read_properties(file, warn) for file in files)]
        sources.append(parse_settings(pairs))
        for warning in (text for source in sources for text in syntax_warnings(source)):
            warn(warning)
        properties = ClientProperties(*sources, {} if address is None else {"bootstrap.servers": address})
        check_ignored(properties)
        return SourceOptions(properties.bootstrap, properties.cluster_settings(_DEFAULTS))
    except OSError as error:
        raise click.UsageError(f"cannot read {describe_os_error(error)}") from None
    except ConfigError as error:
        raise click.UsageError(f"the source: {error}") from None


def source_options[F: Callable[..., Any]](command: F) -> F:
    """Add --source, --source-profile, --source-config and --source-property, passed as `source`."""

    @wraps(command)
    def invoke(
        *,
        source: str | None,
        source_profile: str | None,
        source_config: tuple[str, ...],
        source_property: tuple[str, ...],
        **arguments: Any,
    ) -> Any:
        return command(source=_read_source(source, source_profile, source_config, source_property), **arguments)

    return with_options(
        cast(F, invoke),
        click.option("--source", metavar="HOST:PORT[,...]", help="The source's bootstrap servers."),
        click.option("--source-profile", metavar="NAME", help="Read the source's client properties from a profile."),
        click.option(
            "--source-config",
            multiple=True,
            type=click.Path(dir_okay=False),
            help="Read the source's client properties from a file.",
        ),
        click.option("--source-property", multiple=True, metavar="KEY=VALUE", help="Set one of these properties."),
    )


def selection_options[F: Callable[..., Any]](command: F) -> F:
    """Add --topic, --exclude-topic, --exclude-group, --skip and --ends-only, passed as `selection`."""

    @wraps(command)
    def invoke(
        *,
        topic: tuple[str, ...],
        exclude_topic: tuple[str, ...],
        exclude_group: tuple[str, ...],
        skip: tuple[str, ...],
        ends_only: bool,
        **arguments: Any,
    ) -> Any:
        return command(selection=Selection(topic, exclude_topic, exclude_group, skip, ends_only), **arguments)

    return with_options(
        cast(F, invoke),
        click.option(
            "-t", "--topic", multiple=True, metavar="PATTERN", help="Only these topics; * and ? are wildcards."
        ),
        click.option("--exclude-topic", multiple=True, metavar="PATTERN", help="Leave out these topics."),
        click.option("--exclude-group", multiple=True, metavar="PATTERN", help="Leave out these groups' offsets."),
        click.option(
            "--skip", multiple=True, type=click.Choice([GROUPS, ACLS, QUOTAS]), help="Leave out all of these."
        ),
        click.option("--ends-only", is_flag=True, help="Do not read the whole copy in search of lost records."),
    )
