"""Notice a file whose columns are those of an exported record, and would become fields of the values."""

import shlex
from collections.abc import Collection, Sequence

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.toolkit.tables.names import CHECK_COLUMNS, RESERVED


def check_record_columns(source: str, columns: Collection[str], dropped: Sequence[str]) -> None:
    """Report a doubt if an export would lose its keys in this way. One or two such columns may be any fields."""
    left_out = {name.casefold() for name in dropped}
    kept = [name for name in columns if name.casefold() not in left_out]
    names = [name for name in kept if name.lower() in RESERVED]
    if not names or sum(name in RESERVED for name in columns) < 3:
        return
    names += [name for name in kept if name in CHECK_COLUMNS.values()]
    options = ["--key-field _key"] if "_key" in names else []
    options += [f"--drop-column {shlex.quote(name)}" for name in names]
    doubt(
        f"{source} looks like an export, but its columns for the record itself would become fields of each value; add "
        f"{' '.join(options)} (only an unconverted Parquet file of `ottla export` also restores headers, timestamps "
        "and tombstones)",
        name=Mistake.LOST_FIELDS,
    )
