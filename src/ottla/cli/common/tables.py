"""What `ottla sql` and `ottla export` share: the options that select a table, and its errors."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import wraps
from typing import Any, Final, cast

import click

from ottla.cli.common.options import (
    bootstrap_option,
    cluster_settings,
    partition_option,
    position_of,
    proto_options,
    registry_option,
    with_options,
)
from ottla.cli.common.output import no_topic
from ottla.common.schemas.numerals import DECIMAL_MARKS
from ottla.errors import UnknownTopicOrPartition
from ottla.toolkit.errors import Refused, Unreachable
from ottla.toolkit.loading.options import ProtoOptions
from ottla.toolkit.manage.positions import READ_FROM, READ_UNTIL
lazy from ottla.cli.common.client_config import client_properties
lazy from ottla.cli.common.proto_messages import load_messages
lazy from ottla.cli.common.schema_registry import registry_client
lazy from ottla.client.registry.client import RegistryClient
lazy from ottla.client.registry.errors import RegistryError, RegistryUnavailable
lazy from ottla.client.sync import Admin
lazy from ottla.common.schemas.extra import MissingExtra
lazy from ottla.common.schemas.model import InvalidSchema
lazy from ottla.toolkit.manage.registry_calls import registry_outage
lazy from ottla.toolkit.tables.choosing import parse_type
lazy from ottla.toolkit.tables.errors import RecordMismatch, TableError, Unfit, UnknownPolicy
lazy from ottla.toolkit.tables.extra import require_extra
lazy from ottla.toolkit.tables.formats.protobuf import ProtobufReader
lazy from ottla.toolkit.tables.formats.readers import FormatReader
lazy from ottla.toolkit.tables.notation import Notation, checked_formats
lazy from ottla.toolkit.tables.queries.topics import QueryTopics, Selection
lazy from ottla.toolkit.tables.ranges import TopicSource
lazy from ottla.toolkit.tables.sampling import ScanOptions
lazy from ottla.toolkit.tables.scan import TopicScan

_FORMAT: Final = click.Choice(["auto", "json", "connect", "registry", "text", "bytes"])
_UNPARSED_STRING: Final = re.compile(r"expected (int|double|decimal|date|timestamp).*, got '.*\d|Failed to parse")
_ARGUMENTS: Final = ("latest", "format", "key_format", "infer_types", "sample")


class Topics:
    """The cluster's topics, with the records and the options that the user has chosen."""

    def __init__(self, bootstrap: str, selection: Selection, options: ScanOptions, *, shows_progress: bool) -> None:
        self._bootstrap, self._settings = bootstrap, cluster_settings()
        self._selection, self._options = selection, options
        self._shows_progress = shows_progress

    def names(self) -> list[str]:
        with Admin(self._bootstrap, cluster=self._settings) as admin:
            return [topic.name for topic in admin.list_topics()]

    def copy(self, topic: str, *, is_for_analysis: bool) -> TopicScan:
        """Open a topic with all its records, unless the user has chosen --latest."""
        options = replace(self._checked_options(is_for_analysis), latest=bool(self._options.latest))
        return self._open(topic, self._selection, options)

    def for_query(self, policies: Mapping[str, bool]) -> QueryTopics:
        """`policies` says whether single topics are compacted."""
        options = self._checked_options(is_for_analysis=True)
        return QueryTopics(
            self._open, lambda name: self._source(name).is_compacted(), self._selection, options, policies
        )

    def _checked_options(self, is_for_analysis: bool) -> ScanOptions:
        options = replace(self._options, is_for_analysis=is_for_analysis)
        if any(options.notation) and not (options.infers or options.types):
            raise click.UsageError("--decimal-mark and --time-format require --infer-types or --type")
        return options

    def _source(self, topic: str) -> TopicSource:
        return TopicSource(self._bootstrap, topic, self._settings, self._shows_progress)

    def _open(self, topic: str, selection: Selection, options: ScanOptions) -> TopicScan:
        source = self._source(topic)
        try:
            return TopicScan.sampled(source, source.resolve(*selection), options)
        except UnknownTopicOrPartition as error:
            raise error if "has no partition" in str(error) else no_topic(topic) from None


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
        help="Read strings as the numbers, booleans, dates or times that they all are. By default, a workbook does so "
        "except for possible codes and versions, and a query for the fields whose values it needs.",
    ),
    click.option(
        "--decimal-mark",
        type=click.Choice(DECIMAL_MARKS),
        help="For inferred and given types: the mark in numbers, which may then have separators of thousands.",
    ),
    click.option(
        "--time-format",
        "time_formats",
        multiple=True,
        metavar="FORMAT",
        help="For inferred and given types: a format of strptime, such as '%d.%m.%Y %H:%M'; repeat for more.",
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
        selection = Selection(arguments.pop("partitions") or None, start, end)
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
        if (proto := arguments.pop("proto")) is not None:
            options = replace(options, readers=_proto_readers(proto, options.format, options.key_format))
        topics = Topics(bootstrap, selection, options, shows_progress=not arguments["quiet"])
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
    except UnknownPolicy as error:
        raise Refused(f"{error.problem}; add --compacted {error.topic} or --not-compacted {error.topic}") from None
    except RegistryUnavailable as error:
        raise Unreachable(str(registry_outage(error))) from None  # these commands give 3 for any outage
    except (TableError, Unfit, RegistryError, InvalidSchema, MissingExtra) as error:
        raise Refused(str(error)) from None
