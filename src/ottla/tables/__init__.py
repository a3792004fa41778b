"""Read a range of a topic as a table, for pandas, Polars, DuckDB and Parquet. Needs the `tables` extra."""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports
from ottla.tables.errors import RecordMismatch, TableError

if TYPE_CHECKING:
    from ottla.tables.topic import TopicTable, read_topic

__all__ = ["RecordMismatch", "TableError", "TopicTable", "read_topic"]

_get_attribute = lazy_exports(__name__, {"TopicTable": "topic", "read_topic": "topic"})


def __getattr__(name: str) -> object:
    if name in __all__:
        from ottla.tables.extra import require_extra

        require_extra()
    return _get_attribute(name)
