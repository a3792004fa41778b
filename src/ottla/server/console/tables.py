"""Search, sorting and paging, all driven by the URL so that every view can be linked."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from ottla.server.console.visit import Visit

PAGE_ROWS: Final = 50


@dataclass(frozen=True)
class Table[T]:
    """One page of rows. `sort` is a column name, with a leading minus if descending."""

    rows: Sequence[T]
    total: int
    page: int
    pages: int
    sort: str


def search[T](visit: Visit, rows: Iterable[T], text_of: Callable[[T], str]) -> list[T]:
    """Keep the rows that contain the parameter `q`, ignoring case."""
    wanted = visit.text("q").strip().casefold()
    return [row for row in rows if not wanted or wanted in text_of(row).casefold()]


def paginate[T](visit: Visit, rows: Sequence[T], *columns: str, page_rows: int = PAGE_ROWS) -> Table[T]:
    """Apply `sort`, if it names one of the attributes in `columns`, and `page`. Unknown values sort last."""
    sort = visit.text("sort")
    if (column := sort.removeprefix("-")) in columns:
        key = attrgetter(column)
        known = sorted((row for row in rows if key(row) is not None), key=key, reverse=sort != column)
        rows = known + [row for row in rows if key(row) is None]
    pages = max(1, -(-len(rows) // page_rows))
    page = min(visit.integer("page", 1) or 1, pages)
    return Table(rows[(page - 1) * page_rows : page * page_rows], len(rows), page, pages, sort)
