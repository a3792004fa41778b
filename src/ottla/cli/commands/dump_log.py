"""`ottla dump-log`: print the contents of a log directory's files as text or JSON, without a broker."""

from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final

import click

from ottla.cli.common.options import examples
from ottla.cli.common.output import print_json, print_line
from ottla.common.protocol.internal.framing import RawCoordinatorRecord, RawRecord, decode_metadata_record
from ottla.common.protocol.internal.readable import COORDINATOR_TOPICS, CoordinatorDecoder, to_plain, type_name
from ottla.common.protocol.primitives import DecodeError
from ottla.common.records.record import Record
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.tools.dump import NothingToShow, RecordReader, Row, dump_file, plain_record

_SUFFIXES: Final = (".log", ".index", ".timeindex", ".txnindex", ".snapshot", "checkpoint", ".metadata", "quorum-state")
"""Suffixes of the files that can be dumped."""


@click.command(
    "dump-log",
    epilog=examples(
        "ottla dump-log ottla-data/orders-0/00000000000000000000.log",
        "ottla dump-log --records ottla-data/__cluster_metadata-0 --json",
    ),
)
@click.argument("paths", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.option("--records", "with_records", is_flag=True, help="Also print the records of each batch.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def dump_log(paths: tuple[Path, ...], with_records: bool, as_json: bool) -> None:
    """Dump segments, indexes, producer snapshots, metadata snapshots and checkpoints.

    For a directory, dumps all such files. Records of internal topics are decoded. Exits 1 if a file is corrupt.
    """
    is_corrupt = False
    for path in (found for given in paths for found in _files(given)):
        rows = dump_file(
            read_only_filesystem(), path.absolute().as_posix(), record_reader(path) if with_records else None
        )
        try:
            first = next(rows, None)
        except NothingToShow as error:
            raise click.UsageError(str(error)) from None
        if not as_json:
            print_line(f"# {path}")
        for row in chain(() if first is None else (first,), rows):
            is_corrupt = is_corrupt or "problem" in row or row.get("is_valid") is False
            _print_row(path, row, as_json)
    if is_corrupt:
        raise click.exceptions.Exit(1)


def _files(path: Path) -> Iterator[Path]:
    """Yield the file itself, or the supported files in a directory."""
    if not path.is_dir():
        yield path
        return
    found = sorted(
        one for one in path.iterdir() if one.name.endswith(_SUFFIXES) and one.is_file() and not one.name.startswith(".")
    )
    if not found:
        raise click.ClickException(f"{path} has no log files; specify a partition directory")
    yield from found


def _print_row(path: Path, row: Row, as_json: bool) -> None:
    if as_json:
        print_json({"file": str(path), **row})
        return
    indent = "  " if "offset" in row and "position" not in row and "timestamp" in row else ""
    print_line(indent + " ".join(f"{name}={_show(value)}" for name, value in row.items() if value is not None))


def _show(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def record_reader(path: Path) -> RecordReader:
    """Return the record decoder for a file's topic, which is taken from its directory name."""
    topic = path.absolute().parent.name.rpartition("-")[0]
    if topic == "__cluster_metadata":
        return read_metadata_record
    decode = COORDINATOR_TOPICS.get(topic)
    return plain_record if decode is None else lambda record: read_coordinator_record(record, decode)


def read_metadata_record(record: Record) -> Row:
    try:
        decoded = decode_metadata_record(record.value or b"")
    except DecodeError as error:
        return {"problem": str(error)}
    if isinstance(decoded, RawRecord):
        return {"type": decoded.record_type, "version": decoded.version, "data": decoded.data.hex()}
    return {"type": type(decoded).__name__, "data": to_plain(decoded)}


def read_coordinator_record(record: Record, decode: CoordinatorDecoder) -> Row:
    try:
        decoded = decode(record.key or b"", record.value)
    except DecodeError as error:
        return {"problem": str(error)}
    if isinstance(decoded, RawCoordinatorRecord):
        value = None if decoded.value is None else decoded.value.hex()
        return {"type": decoded.record_type, "key": decoded.key.hex(), "value": value}
    return {
        "type": type_name(decoded.key),
        "key": to_plain(decoded.key),
        "value": None if decoded.value is None else to_plain(decoded.value),
    }
