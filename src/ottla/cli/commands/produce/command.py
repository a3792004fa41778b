"""`ottla produce`: check its options, and connect the input to the sender."""

import asyncio
import gc
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache
from typing import Final

import click

from ottla.cli.commands.produce.options import csv_options, schema_options
from ottla.cli.commands.produce.report import ProduceReport
from ottla.cli.commands.produce.sender import topic_sender
from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import (
    bootstrap_option,
    delimiter_option,
    encoding_option,
    examples,
    json_option,
    parse_headers,
    producer_options,
    producer_settings,
)
from ottla.cli.common.output import DONE, ON_STDERR, code_of, run, say
from ottla.cli.common.progress import no_progress, transfer_progress
from ottla.client.producer.producer import ACKS
from ottla.common.inputs.doubts import confirm_by_name, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.file_types import form_of
from ottla.toolkit.loading.options import BINARY, CsvOptions, SchemaOptions
from ottla.toolkit.loading.reading import InputReader, regular_size
from ottla.toolkit.loading.values import Conversion
from ottla.toolkit.manage.internal_topics import harm_if_internal
lazy from ottla.cli.commands.produce.dry_run import dry_run
lazy from ottla.cli.common.proto_messages import load_messages
lazy from ottla.cli.common.schema_registry import registry_client, registry_url
lazy from ottla.cli.common.tables import require_tables
lazy from ottla.client.registry.client import RegistryClient
lazy from ottla.client.registry.serializers import Encoding
lazy from ottla.toolkit.loading.encoding import NoSchema, load_encoder, local_encoders
lazy from ottla.toolkit.loading.replay import Replayer
lazy from ottla.toolkit.search.decoding import has_value_schema

SUBJECT_SECONDS: Final = 2.0
"""How long plain input waits to learn whether its topic has a schema."""
LONG_CHECK_BYTES: Final = 16 * 1024 * 1024
"""From this size of the input files on, their check shows its progress."""
_OBJECTS_PER_COLLECTION: Final = 100_000


@click.command(
    epilog=examples(
        "printf 'one\\ntwo\\n' | ottla produce orders",
        "ottla produce orders orders.txt --key-separator : --header source=shop",
        "ottla consume orders --until end --json | ottla produce archive --input json",
        "ottla produce orders --input whole picture.png --key picture --json",
        "ottla produce orders orders.csv --input csv --key-field id",
        "ottla produce orders orders.csv --input csv --dry-run",
        "ottla produce payments orders.csv --input csv --schema order.avsc",
        "ottla produce orders orders.txt --transactional-id loader",
    )
)
@click.argument("topic")
@click.argument("files", nargs=-1, metavar="[FILE]...", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option("--key-separator", metavar="TEXT", help="Split each line into key and value at TEXT.")
@click.option("--key", metavar="TEXT", help="One key for all records.")
@click.option(
    "--key-field",
    "--key-column",
    "key_fields",
    multiple=True,
    metavar="NAME",
    help="Take the key from this column or JSON field (a.b if nested). Several make a JSON object.",
)
@click.option("-H", "--header", "headers", multiple=True, metavar="NAME=VALUE", help="A header for all records.")
@click.option("-p", "--partition", type=click.IntRange(min=0), metavar="N", help="Send to this partition.")
@click.option("--null", metavar="TEXT", help="Send values equal to TEXT as null (tombstones).")
@click.option(
    "-i",
    "--input",
    "chosen_form",
    type=click.Choice(["lines", "json", "csv", "parquet", "whole"]),
    help="One record per line, per JSON line of `ottla consume --json`, per row of CSV or Parquet, or per whole FILE.",
)
@csv_options
@schema_options
@click.option("--keep-partition", is_flag=True, help="Send each JSON record to the partition that it names.")
@click.option(
    "--skip-records",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Leave out the first N records of the input, to continue a run that stopped.",
)
@click.option("--transactional", is_flag=True, help="Write all input in one transaction: entirely or not at all.")
@click.option("--transactional-id", metavar="ID", help="Like --transactional, and fence earlier runs with this ID.")
@delimiter_option
@encoding_option
@producer_options
@click.option(
    "--allow",
    "allowed",
    type=click.Choice([str(mistake) for mistake in Mistake]),
    multiple=True,
    metavar="NAME",
    help="Confirm only the likely mistakes of this name, which the error message gives.",
)
@click.option("-n", "--dry-run", "is_dry_run", is_flag=True, help="Only check the input, and show what would be sent.")
@click.option("-q", "--quiet", is_flag=True, help="Do not print the count and rate, or that TOPIC was created.")
@json_option
@bootstrap_option
def produce(
    topic: str,
    files: tuple[str, ...],
    key_separator: str | None,
    key: str | None,
    key_fields: tuple[str, ...],
    headers: tuple[str, ...],
    partition: int | None,
    null: str | None,
    chosen_form: str | None,
    csv: CsvOptions,
    schemas: SchemaOptions,
    keep_partition: bool,
    skip_records: int,
    transactional: bool,
    transactional_id: str | None,
    delimiter: bytes,
    encoding: str | None,
    allowed: tuple[str, ...],
    is_dry_run: bool,
    quiet: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Send records to TOPIC from FILEs or standard input, by default one per line.

    Plain JSON lines need no option: each line is a value. --input json is for the output of `consume --json`.
    A .parquet file needs no --input. A .csv or .tsv file does, unless another option shows how to read it, as
    --key-field does.

    Files are checked first, so nothing is sent if a line is invalid. From a pipe, the earlier lines are sent, and the
    error says how to continue.

    A record may be as large as the topic allows, up to max.request.size (100,000,000 bytes). --json reports counts,
    sizes and each partition's first and last offset.

    A row of CSV becomes a JSON object of strings. With a schema, values are read as JSON, and cells are converted to
    the types of their fields. --registry alone implies --encode. What `consume --decode --json` printed is written
    with the schema that it names. A row of Parquet becomes a JSON object that keeps its types, and a file of
    `ottla export` also restores keys, headers, timestamps and tombstones.
    """
    confirm_by_name({mistake for mistake in Mistake if str(mistake) in allowed})
    encodes_values = schemas.value or (schemas.proto and (schemas.proto.message or not schemas.proto.key_message))
    form = chosen_form or form_of(
        files,
        needs_fields=bool(key_fields or encodes_values) or csv != CsvOptions(),
        needs_lines=key_separator is not None or delimiter != b"\n" or encoding == BINARY,
    )
    if key is not None and re.fullmatch(rb"[\t :;,|=]?", _unescaped(key)):
        doubt(
            f"--key gives every record the key {key!r}; to split lines, use --key-separator", name=Mistake.WRONG_FORMAT
        )
    if key_separator == "":
        raise click.BadParameter("the separator must not be empty", param_hint="--key-separator")
    if key_separator is not None and form != "lines":
        raise click.UsageError(f"--key-separator cannot be used with --input {form}")
    if delimiter != b"\n" and form in ("csv", "parquet", "whole"):
        raise click.UsageError(
            f"--delimiter cannot be used with --input {form}" + "; see --separator" * (form == "csv")
        )
    if form == "parquet":
        if encoding is not None or null is not None:
            raise click.UsageError("--encoding and --null cannot be used with --input parquet")
        require_tables("pyarrow")
    if form != "csv" and csv != CsvOptions(dropped=csv.dropped if form == "parquet" else ()):
        raise click.UsageError(
            "--separator, --skip-lines, --skip-footer, --no-quotes, --columns and --drop-column require --input csv"
        )
    if form == "csv" and encoding == BINARY:
        raise click.UsageError("--encoding binary cannot be used with --input csv")
    if key_fields and (key is not None or key_separator is not None):
        raise click.UsageError("--key-field cannot be used with --key or --key-separator")
    has_key_schema = schemas.key or (schemas.proto and schemas.proto.key_message)
    if has_key_schema and not (key_fields or key is not None or key_separator or form in ("json", "parquet")):
        raise click.UsageError("encoding keys requires --key-field, --key, --key-separator or --input json")
    if keep_partition and form not in ("json", "parquet"):
        raise click.UsageError("--keep-partition requires --input json")
    reader = InputReader(
        key=None if key is None else key.encode("utf-8", "surrogateescape"),
        key_separator=None if key_separator is None else _unescaped(key_separator),
        headers=parse_headers(headers),
        null=None if null is None else null.encode("utf-8", "surrogateescape"),
        form=form,
        partition=partition,
        keep_partition=keep_partition,
        delimiter=delimiter,
        encoding=encoding,
        csv=csv,
        conversion=Conversion(key_fields) if key_fields else None,
        skip_records=skip_records,
        reporter=ON_STDERR,
    )
    settings = producer_settings(
        allow_transactions=True, transactional_id=f"ottla-produce-{os.urandom(8).hex()}" if transactional else None
    )
    if transactional_id is not None:
        settings = replace(settings, transactional_id=transactional_id)
    is_atomic = transactional or settings.transactional_id is not None
    if is_atomic and not (settings.transactional_id and settings.enable_idempotence and ACKS[settings.acks] == -1):
        raise click.UsageError("a transaction requires a non-empty id, --acks all and enable.idempotence=true")

    async def work() -> int:
        source = reader
        # First, so that a missing schema creates no topic.
        if schemas.key or schemas.value or schemas.proto or form == "json":
            conversion = await _conversion(topic, key_fields, schemas, is_json=form == "json", registers=not is_dry_run)
            source = replace(reader, conversion=conversion)
        sender = topic_sender(bootstrap, topic, settings, is_quiet=quiet)
        sender.checks_keys = client_properties().get("partitioner") is None
        if encoding != BINARY and not (schemas.value or schemas.proto):
            sender.plain_value_doubt = await _plain_value_doubt(topic)
            harm = harm_if_internal(topic, "writing to")
            if harm and form not in ("json", "whole"):  # those can hold the binary records that repair such a topic
                doubt(harm, name=Mistake.INTERNAL_TOPIC)
        inputs = files or ("-",)
        if is_dry_run:
            async with sender.only_checking():
                max_bytes = source.max_input_bytes(sender.max_record_bytes, settings.max_request_size)
                chunks = source.read(inputs, max_bytes, is_previewed=False)
                return await dry_run(sender, topic, chunks, source.conversion or Conversion(), as_json=as_json)
        report = ProduceReport(
            sender, topic, skipped=skip_records, as_json=as_json, is_quiet=quiet, is_atomic=is_atomic
        )
        try:
            async with sender:
                max_bytes = source.max_input_bytes(sender.max_record_bytes, settings.max_request_size)
                with _check_progress(inputs, is_quiet=quiet) as advance:
                    problem = await sender.check_all(source.preview(inputs, max_bytes, advance))
                if problem is None:
                    send = sender.send_atomically if is_atomic else sender.send_all
                    problem = await send(source.read(inputs, max_bytes, is_previewed=True))
        except asyncio.CancelledError:
            report.show(is_interrupted=True)
            raise
        report.show(problem)
        if problem is None:
            return DONE
        return code_of(problem)

    with _fewer_collections():
        run(work())


@contextmanager
def _fewer_collections() -> Iterator[None]:
    """A chunk's rows are thousands of lists without cycles. By default, the collector would scan them many times."""
    thresholds = gc.get_threshold()
    gc.set_threshold(_OBJECTS_PER_COLLECTION, *thresholds[1:])
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


@contextmanager
def _check_progress(files: Sequence[str], *, is_quiet: bool) -> Iterator[Callable[[int], None]]:
    """Provide a function that counts checked bytes. At a terminal, it moves a bar if the files are large."""
    total_bytes = sum(regular_size(file) or 0 for file in files)
    if is_quiet or total_bytes < LONG_CHECK_BYTES or not sys.stderr.isatty():
        yield no_progress().advance
        return
    say("checking all records, and then sending them")
    with transfer_progress() as start:
        yield start(total_bytes)


async def _conversion(
    topic: str, key_fields: Sequence[str], schemas: SchemaOptions, *, is_json: bool, registers: bool
) -> Conversion:
    """JSON input may name its own schemas, so it needs no subject, and the registry only if it does name one."""
    local = {} if schemas.proto is None else local_encoders(load_messages(schemas.proto), schemas.decimal_mark)
    connect, encoders, missing = cache(registry_client), dict(local), {}
    for name, choice in (("key", schemas.key), ("value", schemas.value)):
        if choice is not None:
            try:
                encoders[name] = await load_encoder(
                    connect(), topic, name, choice, schemas.decimal_mark, registers=registers
                )
            except NoSchema as error:
                if not is_json or choice.subject is not None:
                    raise
                missing[name] = str(error)
    prepared = {name: one.encoding for name, one in encoders.items() if isinstance(one.encoding, Encoding)}

    def connect_midway() -> RegistryClient:
        try:
            return connect()
        except click.ClickException as error:  # earlier records must still be delivered
            raise Refused(error.message) from None

    replayer = Replayer(connect_midway, topic, schemas, prepared) if is_json and registry_url() else None
    return Conversion(key_fields, encoders.get("key"), encoders.get("value"), replayer, missing, local.keys())


async def _plain_value_doubt(topic: str) -> str | None:
    """Return the doubt about plain values, if a registry is configured and has a schema for the topic's values."""
    if client_properties().get("schema.registry.url") is None:
        return None
    with suppress(click.ClickException, ValueError, OSError):  # plain values need no usable registry
        async with registry_client(max_retries=0) as registry:
            if await has_value_schema(registry, topic, SUBJECT_SECONDS):
                return f"{topic} has a schema, so its consumers may fail on plain values; add --encode to use it"
    return None


def _unescaped(text: str) -> bytes:
    r"""Expand \t and \0."""
    return text.replace("\\t", "\t").replace("\\0", "\0").encode("utf-8", "surrogateescape")
