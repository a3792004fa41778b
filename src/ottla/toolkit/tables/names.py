"""The columns that a table has besides the fields of the values. Importing them needs no extra."""

from typing import Final

RECORD_COLUMNS: Final = ("_partition", "_offset", "_timestamp", "_key", "_headers", "_tombstone")
RAW_COLUMNS: Final = {"value": "_raw", "key": "_raw_key"}
"""For the stored bytes, in rows with an `_error` and in exports."""
CHECK_COLUMNS: Final = {"value": "_raw_check", "key": "_raw_key_check"}
"""Only in exports; see `raw_bytes.py`."""

RESERVED: Final = frozenset({*RECORD_COLUMNS, "_error", *RAW_COLUMNS.values()})
"""A value with a field of such a name, in any case, is the single column `value`."""
