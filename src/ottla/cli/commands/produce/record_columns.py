"""Warn of a file whose columns are those of an exported record, and would become fields of the values."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence

from ottla.inputs.doubts import doubt, only_warning
from ottla.tables.names import CHECK_COLUMNS, RESERVED


def warn_of_record_columns(source: str, columns: Iterable[str], dropped: Sequence[str]) -> None:
    """Say why such values cannot be queried as before. They are valid, so a strict command goes on too."""
    left_out = {name.casefold() for name in dropped}
    kept = [name for name in columns if name.casefold() not in left_out]
    names = [name for name in kept if name.lower() in RESERVED]
    if not names:
        return
    names += [name for name in kept if name in CHECK_COLUMNS.values()]
    options = ["--key-field _key"] if "_key" in names else []
    options += [f"--drop-column {shlex.quote(name)}" for name in names]
    with only_warning():
        doubt(
            f"{source} has columns that `ottla sql` uses for the record itself, so it will show each row as the single "
            f"column `value`; to keep the columns, add {' '.join(options)} (this run still sends the rows, so repeat "
            "it with a new topic; only an unconverted Parquet file of `ottla export` also restores headers, "
            "timestamps and tombstones)"
        )
