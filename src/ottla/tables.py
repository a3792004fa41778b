"""Read a range of a topic as a table, for pandas, Polars, DuckDB and Parquet. Needs the `tables` extra."""

from typing import TYPE_CHECKING

from ottla.toolkit.tables.errors import RecordMismatch, TableError
lazy from ottla.toolkit.tables import topic as _topic
lazy from ottla.toolkit.tables.extra import require_extra

if TYPE_CHECKING:
    from ottla.toolkit.tables.topic import TopicTable, read_topic

__all__ = ["RecordMismatch", "TableError", "TopicTable", "read_topic"]


def __getattr__(name: str) -> object:
    """Without the extra, a lazy import would fail with the name of some library. This says what to install."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    require_extra()
    return getattr(_topic, name)
