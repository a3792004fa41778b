"""The options of `ottla consume`. The readers are imported lazily to keep `--help` fast."""

import sys
from dataclasses import replace
from functools import partial
from typing import Final

import click

from ottla.cli.common.options import (
    bootstrap_option,
    delimiter_option,
    examples,
    partition_option,
    position_of,
    proto_options,
    registry_option,
)
from ottla.cli.common.output import run, warn
from ottla.common.clock import SystemClock
from ottla.common.inputs.doubts import doubt
from ottla.model import IsolationLevel
from ottla.toolkit.loading.options import ProtoOptions
from ottla.toolkit.manage.positions import END, READ_FROM, START, Anchor, Position, Use, check_order
lazy from ottla.cli.commands.consume.decoding import Registry, SchemaDecoder
lazy from ottla.cli.commands.consume.group import GroupReader
lazy from ottla.cli.commands.consume.selecting import RecordSelector
lazy from ottla.cli.commands.consume.share import ShareReader
lazy from ottla.cli.commands.consume.standalone import ReadRange, StandaloneReader
lazy from ottla.cli.common.client_config import client_properties, is_given
lazy from ottla.cli.common.formats import Writer, format_writer, value_writer, write_json
lazy from ottla.cli.common.proto_messages import load_messages
lazy from ottla.cli.common.schema_registry import registry_client
lazy from ottla.client.consumer.fetch_settings import FetchSettings
lazy from ottla.client.group.membership import GroupSettings
lazy from ottla.common.config.offset_reset import OffsetReset
lazy from ottla.toolkit.search.errors import SearchError
lazy from ottla.toolkit.search.filtering import RecordFilter

COMMIT_INTERVAL_MS: Final = 1000
DEFAULT_POSITIONS: Final = {Anchor.START: "earliest", Anchor.END: "latest", Anchor.TIME: "by_duration:PT0S"}
"""The `auto.offset.reset` value for each kind of --from that a group can begin at."""
_UNTIL: Final = Use((Anchor.END, Anchor.TIME))


@click.command(
    epilog=examples(
        "ottla consume orders --until end",
        "ottla consume orders --from -10 --until end --keys",
        "ottla consume orders payments --from @-1h --until end --json",
        "ottla consume payments --decode --until end",
        "ottla consume payments --decode --where 'id > 0 and item != tea' --until end",
        "ottla consume orders --group billing --until end",
        "ottla consume jobs --share-group workers",
        r"ottla consume orders --partition 0 --from 0 --until end --format '%t-%p %o %D %k: %s\n'",
    )
)
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...")
@partition_option
@click.option(
    "-f",
    "--from",
    "start",
    default="start",
    show_default=True,
    metavar="WHERE",
    help="start, end, an offset, -N for the last N of each partition, or @TIME (@-1h, @2026-05-04T12:00).",
)
@click.option(
    "-u",
    "--until",
    metavar="WHERE",
    help="Stop at the current end, or at @TIME. By default, follow new records.",
)
@click.option("-n", "--count", type=click.IntRange(min=1), metavar="N", help="Stop after printing N records.")
@click.option("--filter", "text", metavar="TEXT", help="Print only records that contain TEXT, ignoring case.")
@click.option("--filter-in", "part", type=click.Choice(["key", "value", "headers"]), help="Look for TEXT only there.")
@click.option(
    "--where",
    multiple=True,
    metavar="CONDITIONS",
    help="Print only records whose fields match, as in 'op = d and id > 7'.",
)
@click.option("--format", "template", metavar="FORMAT", help=r"For example '%t-%p %o %k: %s\n'; see Formats above.")
@click.option("--json", "is_json", is_flag=True, help="Print one JSON object per line.")
@click.option("-k", "--keys", "with_keys", is_flag=True, help="Print the key and a tab before the value.")
@click.option("-H", "--headers", "with_headers", is_flag=True, help="Print the headers and a tab first.")
@click.option("-x", "--hex", "is_hex", is_flag=True, help="Print keys and values in hexadecimal.")
@click.option("-d", "--decode", is_flag=True, help="Print keys and values that name a schema as JSON.")
@click.option("--context", metavar="NAME", help="The registry's context that holds those schemas.")
@click.option("--prefixed-bytes", is_flag=True, help='Decode the Avro schema "bytes" as earlier releases wrote it.')
@registry_option
@proto_options
@click.option(
    "--null", default="NULL", show_default=True, metavar="TEXT", help="Text to print for a null key or value."
)
@delimiter_option
@click.option("--committed", is_flag=True, help="Read only committed records, even if the properties say otherwise.")
@click.option("-g", "--group", metavar="GROUP", help="Read as a member of this group, and commit offsets.")
@click.option(
    "--protocol",
    type=click.Choice(["classic", "consumer"]),
    default="classic",
    show_default=True,
    help="The group protocol.",
)
@click.option("--share-group", metavar="GROUP", help="Read from this work queue, and accept the printed records.")
@click.option("-q", "--quiet", is_flag=True, help="Print no summary or progress.")
@bootstrap_option
def consume(
    topics: tuple[str, ...],
    partitions: tuple[int, ...],
    start: str,
    until: str | None,
    count: int | None,
    text: str | None,
    part: str | None,
    where: tuple[str, ...],
    template: str | None,
    is_json: bool,
    with_keys: bool,
    with_headers: bool,
    is_hex: bool,
    decode: bool,
    context: str | None,
    prefixed_bytes: bool,
    proto: ProtoOptions | None,
    message: str | None,
    null: str,
    delimiter: bytes,
    committed: bool,
    group: str | None,
    protocol: str,
    share_group: str | None,
    quiet: bool,
    bootstrap: str,
) -> None:
    """Read records from TOPICs. Offsets are committed only with a group.

    A group resumes from its committed offsets, and otherwise begins at --from (start, end or @TIME). With --until
    it reads what is waiting, commits and stops. A new share group begins at the oldest record, unless it has
    share.auto.offset.reset.

    --registry implies --decode. --filter and --where are the console's search, and apply after decoding. --count counts
    only the matches. A group also commits the records that do not match, so it does not get them again.

    A group stops before a record that cannot be decoded or examined. Without a group, such a record is reported, and
    the exit code is 1.

    \b
    Formats: %t topic  %p partition  %o offset  %T timestamp in ms  %D timestamp
             %k key  %K its size  %s value  %S its size  %h headers  %% percent
             \\n newline  \\t tab  \\0 zero byte  \\xHH any byte  \\\\ backslash
    """
    if sum((template is not None, is_json, with_keys or with_headers)) > 1:
        raise click.UsageError("--format, --json and --keys/--headers are mutually exclusive")
    if template is not None and is_given("delimiter"):
        raise click.UsageError("--delimiter cannot be used with --format; put the delimiter in the format")
    if "%" in start:  # kcat and rpk take a format after -f
        raise click.UsageError("-f is short for --from, which takes a position; for a format, use --format")
    if group == "":
        raise click.BadParameter("the group id must not be empty", param_hint="--group")
    null_bytes = null.encode("utf-8", "surrogateescape")
    write = _writer(
        template, null_bytes, delimiter, is_json=is_json, is_hex=is_hex, keys=with_keys, headers=with_headers
    )
    decode = decode or prefixed_bytes or context is not None or is_given("registry")
    if message is not None:
        raise click.UsageError("--message requires --proto; records with a schema id name their own message")
    if is_hex and (decode or proto):
        raise click.UsageError(f"--hex cannot be used with {'--decode or --registry' if decode else '--proto'}")
    decoder = _decoder(proto, context, uses_registry=decode, prefixed_bytes=prefixed_bytes)
    matching = _filter(text, part, where)
    is_read_as_text = matching is not None or (sys.stdout.isatty() and not (is_hex or quiet))
    selector = RecordSelector(
        decoder, matching, suggests_decoding=decoder is None and is_read_as_text, is_following=until is None
    )
    if share_group is not None:
        _check_share_options(share_group)
        selector.committing_group, selector.is_share_group = share_group, True
        run(selector.reporting(ShareReader(bootstrap, share_group, write, count, selector, is_quiet=quiet).run(topics)))
    properties = client_properties(group="group.id", protocol="group.protocol")
    fetch = properties.fetch_settings(FetchSettings(auto_offset_reset="none"))
    if committed:
        fetch = replace(fetch, isolation_level=IsolationLevel.READ_COMMITTED)
    configured_reset = None if is_given("start") else properties.get("auto.offset.reset")
    first = position_of(start, READ_FROM, "--from") if configured_reset is None else _start_of(configured_reset)
    wanted = ReadRange(first, None if until is None else position_of(until, _UNTIL, "--until"), count)
    check_order(first, wanted.until or END)
    reset = (
        configured_reset if configured_reset and first.kind is not Anchor.TIME else DEFAULT_POSITIONS.get(first.kind)
    )
    if group_id := properties.get("group.id"):
        if not partitions and reset is not None and (until is None or group is not None):
            member = properties.group_settings(
                GroupSettings(group_id=group_id, enable_auto_commit=True, auto_commit_interval_ms=COMMIT_INTERVAL_MS)
            )
            assert member is not None
            if member.enable_auto_commit:
                selector.committing_group = group_id
            if matching is not None and member.enable_auto_commit:
                _check_names(matching)
            if matching is not None and properties.get("enable.auto.commit") is None:
                doubt(
                    f"group {group_id!r} also commits the records that do not match, and will not get them again; "
                    "decide with -X enable.auto.commit=true or false"
                )
            fetch = replace(fetch, auto_offset_reset=reset)
            reader = GroupReader(bootstrap, fetch, member, wanted, write, selector, is_quiet=quiet)
            run(selector.reporting(reader.run(topics)))
        if group is not None:
            raise click.UsageError("--group cannot be used with --partition or an offset in --from")
        warn("ignoring group.id with --partition, --until or an offset in --from; confirm with -X group.id=")
    standalone = StandaloneReader(bootstrap, fetch, wanted, write, selector, is_quiet=quiet)
    run(selector.reporting(standalone.run(topics, partitions)))


def _decoder(
    proto: ProtoOptions | None, context: str | None, *, uses_registry: bool, prefixed_bytes: bool
) -> SchemaDecoder | None:
    if proto is None and not uses_registry:
        return None
    registry = Registry(registry_client(), context=context, prefixed_bytes=prefixed_bytes) if uses_registry else None
    return SchemaDecoder(registry, {} if proto is None else load_messages(proto))


def _filter(text: str | None, part: str | None, where: tuple[str, ...]) -> RecordFilter | None:
    if part is not None and text is None:
        raise click.UsageError("--filter-in requires --filter")
    if text is None and not where:
        return None
    if text == "" or not all(map(str.strip, where)):  # as from an unset variable, which must not select everything
        raise click.UsageError("--filter and --where must not be empty")
    try:
        matching = RecordFilter(text or "", part or "", *where)
    except SearchError as error:
        raise click.BadParameter(str(error).removeprefix("Field: "), param_hint="--where") from None
    if matching.doubt:  # it would probably match nothing, and a group would commit every record unread
        raise click.BadParameter(matching.doubt, param_hint="--where")
    return matching


def _check_names(matching: RecordFilter) -> None:
    """Refuse a field name that looks like mistyped syntax, before a group commits every record as not matching.

    Other readers only get a warning at the end, which names each field that no record had.
    """
    if name := matching.odd_name:
        raise click.BadParameter(
            f"{name[:80]!r} is taken as the name of a field. Put it in double quotes if it is one, "
            "or write whole conditions, as in a = 1 and b != 2.",
            param_hint="--where",
        )


def _check_share_options(group_id: str) -> None:
    if not group_id.strip():
        raise click.BadParameter("the group id must not be empty", param_hint="--share-group")
    if any(map(is_given, ("group", "protocol", "partitions", "until"))):
        raise click.UsageError("--share-group cannot be used with --group, --protocol, --partition or --until")
    if is_given("text") or is_given("where"):
        raise click.UsageError("--filter and --where do not apply to a share group, whose other records would be lost")
    if is_given("start") or is_given("committed"):
        raise click.UsageError(
            "--from and --committed do not apply to a share group; set its share.auto.offset.reset or "
            "share.isolation.level with `ottla configs set`, or use `ottla groups reset`"
        )


def _start_of(reset: str) -> Position:
    """Return the position that is equivalent to an `auto.offset.reset` policy."""
    if reset.startswith("by_duration"):
        return Position(Anchor.TIME, OffsetReset(reset, SystemClock().wall_ms).timestamp_ms() or 0)
    return END if reset == "latest" else START


def _writer(
    template: str | None, null: bytes, delimiter: bytes, *, is_json: bool, is_hex: bool, keys: bool, headers: bool
) -> Writer:
    if is_json:
        return partial(write_json, delimiter=delimiter)
    is_terminal = sys.stdout.isatty()
    if template is None:
        return value_writer(
            null=null, is_hex=is_hex, with_key=keys, with_headers=headers, delimiter=delimiter, is_terminal=is_terminal
        )
    try:
        return format_writer(template, null=null, is_hex=is_hex, is_terminal=is_terminal)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--format") from None
