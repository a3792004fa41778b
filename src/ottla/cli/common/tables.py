"""What `ottla sql` and `ottla export` share: the options that select a table, and its errors."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial, wraps
from typing import Any, Final, cast

import click

from ottla.cli.common.options import (
    ProtoOptions,
    bootstrap_option,
    cluster_settings,
    partition_option,
    position_of,
    proto_options,
    registry_option,
    with_options,
)
from ottla.cli.common.output import Refused, Unreachable, no_topic
from ottla.client.requests.positions import READ_FROM, READ_UNTIL
from ottla.errors import UnknownTopicOrPartition
from ottla.schemas.numerals import DECIMAL_MARKS
lazy from ottla.cli.common.client_config import client_properties
lazy from ottla.cli.common.local_proto import load_messages
lazy from ottla.cli.common.schema_registry import registry_client, registry_outage
lazy from ottla.client.registry.client import RegistryClient
lazy from ottla.client.registry.errors import RegistryError, RegistryUnavailable
lazy from ottla.client.sync import Admin
lazy from ottla.schemas.extra import MissingExtra
lazy from ottla.schemas.model import InvalidSchema
lazy from ottla.tables.choosing import parse_type
lazy from ottla.tables.errors import RecordMismatch, TableError, Unfit
lazy from ottla.tables.extra import require_extra
lazy from ottla.tables.formats.protobuf import ProtobufReader
lazy from ottla.tables.formats.readers import FormatReader
lazy from ottla.tables.notation import Notation, checked_formats
lazy from ottla.tables.ranges import TopicSource
lazy from ottla.tables.sampling import ScanOptions
lazy from ottla.tables.scan import TopicScan

_FORMAT: Final = click.Choice(["auto", "json", "connect", "registry", "text", "bytes"])
_UNPARSED_STRING: Final = re.compile(r"expected (int|double|decimal|date|timestamp).*, got '.*\d|Failed to parse")
_ARGUMENTS: Final = ("latest", "format", "key_format", "infer_types", "sample")


type OpenTopic = Callable[[str], TopicScan]
"""As the type of a field, this would import pyarrow. An alias is evaluated only on demand."""


@dataclass(frozen=True)
class Topics:
    """The cluster's topics. `scan` opens one with the command's options, and `names` lists them.

    Unless the user has chosen, `scan` gives a compacted topic its latest records, and `copy` gives it all records.
    """

    scan: OpenTopic
    copy: OpenTopic
    names: Callable[[], list[str]]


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
    click.option(
        "--latest/--history",
        default=None,
        help="Keep only each key's latest record and no deleted keys, or keep all records.",
    ),
    click.option("--value-format", "format", type=_FORMAT, default="auto", help="How the values are written."),
    click.option("--key-format", type=_FORMAT, default="auto", help="How the keys are written."),
    click.option("--column", "columns", multiple=True, metavar="NAME", help="Read only this column; repeat for more."),
    click.option(
        "--type",
        "types",
        multiple=True,
        metavar="NAME=TYPE",
        help="A field's type: bigint, double, decimal(9,2), string, boolean, date, timestamp, timestamptz, json, map.",
    ),
    click.option(
        "--infer-types/--no-infer-types",
        default=None,
        help="Read strings as the numbers, booleans, dates or times that they all are, and empty ones as null.",
    ),
    click.option(
        "--decimal-mark",
        type=click.Choice(DECIMAL_MARKS),
        help="For --infer-types and --type: the mark in numbers, which may then have separators of thousands.",
    ),
    click.option(
        "--time-format",
        "time_formats",
        multiple=True,
        metavar="FORMAT",
        help="For --infer-types and --type: a format of strptime, such as '%d.%m.%Y %H:%M'; repeat for more.",
    ),
    click.option(
        "--sample",
        default="1000",
        show_default=True,
        metavar="N|all",
        callback=_sample,
        help="How many offsets at each end of the range decide the columns at first.",
    ),
    click.option(
        "--on-error",
        type=click.Choice(["raise", "column"]),
        default="raise",
        show_default=True,
        help="Fail at a record that does not fit, or put it in the columns _error, _raw and _raw_key.",
    ),
    click.option("--exact", is_flag=True, help="Write cells unchanged, even those that look like formulas."),
    registry_option,
    proto_options,
    click.option("-q", "--quiet", is_flag=True, help="Print no summary or progress."),
)


def table_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options of a table and of the client. The command receives `topics`, `exact` and `quiet`."""

    @wraps(command)
    def invoke(*, bootstrap: str, **arguments: Any) -> Any:
        require_tables("pyarrow")
        start = position_of(arguments.pop("start"), READ_FROM, "--from")
        end = position_of(arguments.pop("end"), READ_UNTIL, "--until")
        partitions, settings = arguments.pop("partitions") or None, cluster_settings()
        if arguments.pop("message"):
            raise click.UsageError("--message requires --proto")
        options = ScanOptions(
            **{name: arguments.pop(name) for name in _ARGUMENTS},
            columns=arguments.pop("columns") or None,
            types=dict(map(_named_type, arguments.pop("types"))),
            notation=_notation(arguments.pop("decimal_mark"), arguments.pop("time_formats")),
            keeps_errors=arguments.pop("on_error") == "column",
            registry=_registry(),
            widens=True,
        )
        if any(options.notation) and not (options.infer_types or options.types):
            raise click.UsageError("--decimal-mark and --time-format require --infer-types or --type")
        if (proto := arguments.pop("proto")) is not None:
            options = replace(options, readers=_proto_readers(proto, options.format, options.key_format))

        def open_topic(options: ScanOptions, topic: str) -> TopicScan:
            source = TopicSource(bootstrap, topic, settings, not arguments["quiet"])
            try:
                return TopicScan.sampled(source, source.resolve(partitions, start, end), options)
            except UnknownTopicOrPartition as error:
                raise error if "has no partition" in str(error) else no_topic(topic) from None

        def list_topics() -> list[str]:
            with Admin(bootstrap, cluster=settings) as admin:
                return [topic.name for topic in admin.list_topics()]

        for_copy = replace(options, latest=bool(options.latest))
        topics = Topics(partial(open_topic, options), partial(open_topic, for_copy), list_topics)
        return command(topics=topics, **arguments)

    return with_options(bootstrap_option(cast(F, invoke)), *_OPTIONS)


def require_tables(module: str) -> None:
    """Raise `click.ClickException` unless a module of the `tables` extra is installed."""
    try:
        require_extra(module)
    except MissingExtra as error:
        raise click.ClickException(str(error)) from None


def _registry() -> RegistryClient | None:
    try:
        return registry_client()
    except click.ClickException:  # most topics need neither a registry nor the `schemas` extra
        if client_properties().get("schema.registry.url"):
            raise
        return None


def _named_type(text: str) -> tuple[str, Any]:
    name, _, kind = text.rpartition("=")
    if not name:
        raise click.BadParameter(f"expected NAME=TYPE, got {text!r}", param_hint="--type")
    try:
        return name, parse_type(kind)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--type") from None


def _notation(decimal_mark: str | None, time_formats: tuple[str, ...]) -> Notation:
    try:
        return Notation(decimal_mark, checked_formats(time_formats))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--time-format") from None


def _proto_readers(proto: ProtoOptions, value_format: str, key_format: str) -> dict[str, FormatReader]:
    messages = load_messages(proto)
    for part, chosen in (("value", value_format), ("key", key_format)):
        if part in messages and chosen != "auto":
            raise click.UsageError(f"--proto and --{part}-format cannot both decide how the {part}s are written")

    try:
        return {part: ProtobufReader(one.descriptor) for part, one in messages.items()}
    except InvalidSchema as error:
        raise click.ClickException(f"{proto.file}: {error}") from None


@contextmanager
def table_errors() -> Iterator[None]:
    """Turn the errors of a table into those of a command."""
    try:
        yield
    except RecordMismatch as error:
        hint = "--on-error column keeps such records, with null for what does not fit, and --column leaves out fields"
        if _UNPARSED_STRING.search(error.problem):
            hint = f"--decimal-mark and --time-format read other spellings, {hint}"
        raise Refused(f"{error.topic}-{error.partition} at offset {error.offset}: {error.problem}; {hint}") from None
    except RegistryUnavailable as error:
        raise Unreachable(str(registry_outage(error))) from None  # these commands give 3 for any outage
    except (TableError, Unfit, RegistryError, InvalidSchema, MissingExtra) as error:
        raise Refused(str(error)) from None
