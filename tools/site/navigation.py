"""Derives the site's menu from `docs/index.md`, so that the order of the pages is kept in one place.

Each heading of the index becomes a section of the menu, with the pages in the order of their links. The pages above the
first heading come first. The index links to some pages from several sections. If a heading names the page's folder, as
"Look it up: `reference/`" does, the page belongs to that section, and otherwise to the first that links to it.
"""

import re
from pathlib import Path, PurePosixPath
from typing import Final

from tools.site import SiteError, dialect
from tools.site.pages import DOCS, INDEX, linked_file, place_of

type Entry = str | dict[str, list["Entry"]]
"""A page, or a title with the entries below it."""

HEADING: Final = re.compile(r"^## (.+?)(?:: `(.+)/`)?$", re.MULTILINE)


def menu(root: Path) -> list[Entry]:
    """Return Zensical's setting `nav`. Raises `SiteError` if a page of the manual would be missing from it."""
    introduction, *rest = HEADING.split(_read(root, INDEX))
    titles, folders, bodies = rest[0::3], rest[1::3], rest[2::3]
    named_folders = {DOCS / folder for folder in folders if folder}
    listed = {INDEX}

    def section(text: str, folder: PurePosixPath | None) -> list[Entry]:
        entries = []
        for page in _linked_pages(INDEX, text):
            belongs_elsewhere = page.parent in named_folders and page.parent != folder
            if page not in listed and not belongs_elsewhere:
                subpages = _subpages(root, page)
                listed.update([page, *subpages])
                entries.append(_entry(root, page, subpages))
        return entries

    entries = [str(place_of(INDEX)), *section(introduction, None)]
    for title, folder, body in zip(titles, folders, bodies, strict=True):
        entries.append({title: section(body, DOCS / folder if folder else None)})

    manual = {PurePosixPath(path.relative_to(root).as_posix()) for path in (root / DOCS).rglob("*.md")}
    if missing := sorted(map(str, manual - listed)):
        raise SiteError(f"link these pages from {INDEX}, in the section of their folder: {', '.join(missing)}")
    return entries


def _read(root: Path, page: PurePosixPath) -> str:
    return (root / page).read_text(encoding="utf-8")


def _linked_pages(page: PurePosixPath, text: str) -> list[PurePosixPath]:
    files = dict.fromkeys(linked_file(page, target) for target in dialect.links(text))
    return [file for file in files if file and file.suffix == ".md"]


def _subpages(root: Path, page: PurePosixPath) -> list[PurePosixPath]:
    """Return the pages that `python.md`, for example, lists in the folder `python/`."""
    folder = page.with_suffix("")
    if not (root / folder).is_dir():
        return []
    return [linked for linked in _linked_pages(page, _read(root, page)) if linked.parent == folder]


def _entry(root: Path, page: PurePosixPath, subpages: list[PurePosixPath]) -> Entry:
    if not subpages:
        return str(place_of(page))
    title = _read(root, page).partition("\n")[0].removeprefix("# ")
    return {title: [str(place_of(each)) for each in (page, *subpages)]}
