"""`ottla export`: write a range of a topic to a Parquet file, a CSV file or a workbook."""

from collections.abc import Iterator

import click
lazy import pyarrow as pa

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import DONE, count_text, print_json, run_blocking, say, warn
from ottla.cli.common.table_files import checked_format, overwrite_option, until_stopped, write_table
from ottla.cli.common.tables import Topics, table_options
lazy from ottla.toolkit.tables.doubtful_text import DoubtfulText
lazy from ottla.toolkit.tables.scan import TopicScan
lazy from ottla.toolkit.tables.topic import TopicTable


@click.command(
    epilog=examples(
        "ottla export orders orders.parquet",
        "ottla export orders today.parquet --from @-1d --overwrite",
        "ottla export orders report.csv",
        "ottla export orders report.xlsx --latest",
    )
)
@click.argument("topic")
@click.argument("file", type=click.Path(dir_okay=False))
@overwrite_option
@json_option
@table_options
def export(topic: str, file: str, overwrite: bool, as_json: bool, topics: Topics, exact: bool, quiet: bool) -> None:
    """Write the committed records of TOPIC to FILE, with a column for each field.

    The name of FILE chooses the format: .parquet, .csv or .xlsx. The file appears only once it is complete, and has
    all records unless you pass --latest. A Parquet file's metadata has the offsets that it covers, and `ottla produce`
    reads it back. Only a workbook infers the types of strings by default. Needs the `tables` extra.
    """

    def write() -> int:
        kind = checked_format(file, "FILE", overwrite=overwrite)
        scan = topics.copy(topic, is_for_analysis=kind == "xlsx")
        scan.require_names()
        if kind == "parquet":
            rows = TopicTable(scan, lambda problem: warn(f"{problem} (see --type)")).to_parquet(file)
        elif kind == "xlsx":
            rows = scan.retrying(lambda: write_table(file, kind, scan.schema, _with_remarks(scan), is_exact=exact))
        else:
            rows = scan.retrying(
                lambda: write_table(file, kind, scan.schema, scan.batches(keeps_receipts=True), is_exact=exact)
            )
        if as_json:
            offsets = [
                {"partition": key.partition, "start": one.start, "end": one.stop} for key, one in scan.ranges.items()
            ]
            print_json({"topic": topic, "file": file, "rows": rows, "partitions": offsets})
        elif not quiet:
            say(f"wrote {count_text(rows, 'row')} to {file}")
        return DONE

    run_blocking(lambda: until_stopped(write))


def _with_remarks(scan: TopicScan) -> Iterator[pa.RecordBatch]:
    """Yield the rows, and then name the columns of text that look like numbers or times, which a sum would skip."""
    paths = [path for path in scan.paths_of(pa.string()) if scan.schema.field(path[0]).type == pa.string()]
    texts = {path[0]: DoubtfulText(scan, path) for path in paths if scan.options.infers}
    for batch in scan.batches(keeps_receipts=True):
        for name, text in texts.items():
            text.add(batch[name])
        yield batch
    for name, text in texts.items():
        if text.is_doubtful:
            warn(f"the column {name!r} is text in the workbook, because {text.explanation()}")
