"""The options of `ottla produce` for CSV and for schemas. Each group reaches the command as one argument."""

from collections.abc import Callable
from functools import wraps
from typing import Any, cast

import click

from ottla.cli.common.options import proto_options, registry_option, schema_type_option, with_options
from ottla.cli.common.schema_source import SchemaSource
from ottla.toolkit.loading.options import CsvOptions, Model, ProtoOptions, SchemaChoice, SchemaOptions
lazy from ottla.cli.common.client_config import is_given


def csv_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that describe a CSV file, passed as `csv`."""

    @wraps(command)
    def invoke(
        *,
        separator: str | None,
        skip_lines: int,
        skip_footer: int,
        no_quotes: bool,
        columns: str | None,
        dropped: tuple[str, ...],
        **arguments: Any,
    ) -> Any:
        separator = "\t" if separator in (r"\t", "tab") else separator
        if separator is not None and (len(separator) != 1 or separator in '"\r\n'):
            raise click.BadParameter(f"expected one character, got {separator!r}", param_hint="--separator")
        names = None if columns is None else columns.split(",")
        csv = CsvOptions(separator, skip_lines, skip_footer, has_quotes=not no_quotes, columns=names, dropped=dropped)
        return command(csv=csv, **arguments)

    options = (
        click.option(
            "--separator", metavar="CHAR", help=r"Between CSV cells; by default , ; \t or | as in the header."
        ),
        click.option(
            "--skip-lines", type=click.IntRange(min=0), default=0, metavar="N", help="Lines above the CSV header."
        ),
        click.option(
            "--skip-footer",
            type=click.IntRange(min=0),
            default=0,
            metavar="N",
            help="Leave out the last N rows of each CSV file that are not empty.",
        ),
        click.option("--no-quotes", is_flag=True, help="A quote in a CSV cell is an ordinary character."),
        click.option("--columns", metavar="NAME,...", help="The names for CSV that has no header."),
        click.option("--drop-column", "dropped", multiple=True, metavar="NAME", help="Leave a column out of values."),
    )
    return with_options(cast(F, invoke), *options)


def schema_options[F: Callable[..., Any]](command: F) -> F:
    """Add the options that select schemas, passed as `schemas`."""

    @wraps(command)
    def invoke(
        *,
        encode: bool,
        schema: str | Model | None,
        subject: str | None,
        proto: ProtoOptions | None,
        message: str | None,
        encode_key: bool,
        key_schema: str | Model | None,
        key_subject: str | None,
        kind: str | None,
        decimal_mark: str | None,
        **arguments: Any,
    ) -> Any:
        if "" in (subject, key_subject):
            raise click.UsageError("--subject and --key-subject must not be empty")
        key = SchemaChoice(key_schema, key_subject, kind) if encode_key or key_schema or key_subject else None
        encode = encode or bool(schema or subject or message) or (not (key or proto) and is_given("registry"))
        if proto and ((key and proto.key_message) or (encode and (proto.message or not proto.key_message))):
            raise click.UsageError("--proto and a schema in the registry cannot both encode the values, or the keys")
        if kind and not (isinstance(schema, str) or isinstance(key_schema, str)):
            raise click.UsageError("--type requires --schema or --key-schema with a file")
        if decimal_mark and not (encode or key or proto):
            raise click.UsageError("--decimal-mark requires a schema; without one, cells stay text")
        value = SchemaChoice(schema, subject, kind, message) if encode else None
        return command(schemas=SchemaOptions(key, value, decimal_mark, proto), **arguments)

    file = SchemaSource()
    options = (
        click.option("-e", "--encode", is_flag=True, help="Encode values with the latest schema of TOPIC-value."),
        click.option(
            "--schema",
            type=file,
            help="Encode values with this schema or model (MODULE:NAME), and register it if it is new.",
        ),
        click.option("--subject", metavar="NAME[:VERSION]", help="Encode values with this subject's schema."),
        click.option("--encode-key", is_flag=True, help="Encode keys with the latest schema of TOPIC-key."),
        click.option("--key-schema", type=file, help="Like --schema, for keys."),
        click.option("--key-subject", metavar="NAME[:VERSION]", help="Like --subject, for keys."),
        schema_type_option,
        click.option("--decimal-mark", type=click.Choice([".", ","]), help="Decides what a cell such as 1,234 means."),
        registry_option,
        proto_options,
    )
    return with_options(cast(F, invoke), *options)
