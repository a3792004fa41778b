"""Decide how `ottla produce` reads its files if --input does not say so."""

from collections.abc import Sequence
from pathlib import PurePath
from typing import Final

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake

_FORMS: Final = {".csv": "csv", ".tsv": "csv", ".parquet": "parquet"}


def form_of(files: Sequence[str], *, needs_fields: bool, needs_lines: bool) -> str:
    """Return the value for --input. The flags say whether an option is given that suits only rows, or only lines.

    The name of a CSV file is not enough, because some scripts do mean to send its lines. That raises `Doubt`.
    """
    forms = {file: _FORMS.get(PurePath(file).suffix.lower(), "lines") for file in files}
    if needs_lines:
        return "lines"
    if set(forms.values()) == {"parquet"}:
        return "parquet"
    if set(forms.values()) == {"csv"} and needs_fields:
        return "csv"
    if tables := [file for file, form in forms.items() if form == "csv"]:
        doubt(
            f"each line of {tables[0]} would be a record, its header too; to send each row as a JSON object, add "
            "--input csv; to send the lines as they are, add --input lines",
            name=Mistake.WRONG_FORMAT,
        )
    return "lines"
