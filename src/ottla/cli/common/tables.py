"""What `ottla sql` and `ottla export` share: the options that select a table, and its errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, Final, cast

import click

from ottla.cli.common.options import (
    F,
    bootstrap_option,
    cluster_settings,
    partition_option,
    position_of,
    registry_option,
    with_options,
)
from ottla.cli.common.output import Refused, no_topic
from ottla.client.positions import READ_FROM, READ_UNTIL
from ottla.errors import UnknownTopicOrPartition

if TYPE_CHECKING:
    from ottla.client.registry.client import RegistryClient
    from ottla.tables.topic import TopicTable

OpenTopic = Callable[[str], "TopicTable"]

_FORMAT: Final = click.Choice(["auto", "json", "connect", "registry", "text", "bytes"])
_ARGUMENTS: Final = ("partitions", "start", "end", "latest", "format", "key_format", "sample", "on_error")


def _sample(ctx: click.Context, parameter: click.Parameter, value: str) -> int | None:
    if value != "all" and not (value.isdecimal() and int(value)):
        raise click.BadParameter(f"expected a positive number or all, got {value!r}")
    return None if value == "all" else int(value)


_OPTIONS: Final = (
    partition_option,
    click.option(
        "-f",
        "--from",
        "start",
        default="start",
        show_default=True,
        metavar="WHERE",
        help="start, an offset, -N for the last N of each partition, or @TIME (@-1h, @2026-05-04T12:00).",
    ),
    click.option(
        "-u",
        "--until",
        "end",
        default="end",
        show_default=True,
        metavar="WHERE",
        help="Stop at the current end, or before an offset or @TIME.",
    ),
    click.option("--latest", is_flag=True, help="Keep only each key's last record, and no deleted keys."),
    click.option("--value-format", "format", type=_FORMAT, default="auto", help="How the values are written."),
    click.option("--key-format", type=_FORMAT, default="auto", help="How the keys are written."),
    click.option(
        "--sample",
        default="1000",
        show_default=True,
        metavar="N|all",
        callback=_sample,
        help="How many offsets at each end of the range decide the columns.",
    ),
    click.option(
        "--on-error",
        type=click.Choice(["raise", "column"]),
        default="raise",
        show_default=True,
        help="Fail at a record that does not fit, or put it in the columns _error, _raw and _raw_key.",
    ),
    registry_option,
    click.option("-q", "--quiet", is_flag=True, help="Print no summary or progress."),
)


def table_options(command: F) -> F:
    """Add the options of a table and of the client. The command receives `open_topic` and `quiet`."""

    @wraps(command)
    def invoke(*, bootstrap: str, **arguments: Any) -> Any:
        require_tables("pyarrow")
        options = {name: arguments.pop(name) for name in _ARGUMENTS}
        options["start"] = position_of(options["start"], READ_FROM, "--from")
        options["end"] = position_of(options["end"], READ_UNTIL, "--until")
        options |= {"partitions": options["partitions"] or None, "progress": not arguments["quiet"]}
        options |= {"cluster": cluster_settings(), "registry": _registry()}
        return command(open_topic=partial(_open_topic, bootstrap, options), **arguments)

    return with_options(bootstrap_option(cast(F, invoke)), *_OPTIONS)


def require_tables(module: str) -> None:
    """Raise `click.ClickException` unless a module of the `tables` extra is installed."""
    from ottla.schemas.extra import MissingExtra
    from ottla.tables.extra import require_extra

    try:
        require_extra(module)
    except MissingExtra as error:
        raise click.ClickException(str(error)) from None


def _registry() -> RegistryClient | None:
    from ottla.cli.common.client_config import client_properties
    from ottla.cli.common.schema_registry import registry_client

    try:
        return registry_client()
    except click.ClickException:  # most topics need neither a registry nor the `schemas` extra
        if client_properties().get("schema.registry.url"):
            raise
        return None


def _open_topic(bootstrap: str, options: dict[str, Any], topic: str) -> TopicTable:
    from ottla.tables.topic import read_topic

    try:
        return read_topic(bootstrap, topic, **options)
    except UnknownTopicOrPartition as error:
        raise error if "has no partition" in str(error) else no_topic(topic) from None


@contextmanager
def table_errors() -> Iterator[None]:
    """Turn the errors of a table into those of a command."""
    from ottla.cli.common.schema_registry import registry_outage
    from ottla.client.registry.errors import RegistryError, RegistryUnavailable
    from ottla.schemas.extra import MissingExtra
    from ottla.schemas.model import InvalidSchema
    from ottla.tables.errors import RecordMismatch, TableError, Unfit

    try:
        yield
    except RecordMismatch as error:
        hint = "--sample all takes the columns from all records, and --on-error column keeps those that do not fit"
        raise Refused(f"{error.topic}-{error.partition} at offset {error.offset}: {error.problem}; {hint}") from None
    except RegistryUnavailable as error:
        raise registry_outage(error) from None
    except (TableError, Unfit, RegistryError, InvalidSchema, MissingExtra) as error:
        raise Refused(str(error)) from None
