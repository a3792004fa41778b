"""Copies the manual, and each file of the repository that it links to, into the folder that Zensical reads.

The repository has no fixed address, so the site cannot link to it. A linked source file becomes a page instead, and a
linked folder a list of its files. All paths here are relative to the root of the repository.
"""

import posixpath
import re
import subprocess
from pathlib import Path, PurePosixPath
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from tools.site import SiteError, dialect

DOCS: Final = PurePosixPath("docs")
INDEX: Final = DOCS / "index.md"
OUTSIDE_DOCS: Final = PurePosixPath("repository")
PICTURES: Final = {".png", ".svg", ".jpg", ".gif"}
SOURCE_SETTINGS: Final = "---\nhide: [toc]\nsearch: {exclude: true}\n---\n"


def linked_file(page: PurePosixPath, target: str) -> PurePosixPath | None:
    """Return the file that a link on `page` leads to, or None if it leads to another host or stays on the page."""
    address = urlsplit(target)
    if address.scheme or address.netloc or not address.path:
        return None
    return PurePosixPath(posixpath.normpath(page.parent / unquote(address.path)))


def place_of(file: PurePosixPath) -> PurePosixPath:
    """Return the path of a file's copy."""
    if file.is_relative_to(DOCS):
        place = file.relative_to(DOCS)
    else:
        # Zensical skips hidden folders, such as .github.
        place = OUTSIDE_DOCS.joinpath(*(part.removeprefix(".") for part in file.parts))
    return place if file.suffix in {".md", *PICTURES} else place.with_name(f"{place.name}.md")


class Pages:
    """The files that can be reached from the index."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._found = [INDEX]
        self._broken_links: list[str] = []

    def copy_to(self, folder: Path) -> None:
        """Copy them all. Raises `SiteError` if a link leads to no file; Zensical checks the anchors."""
        for file in self._found:  # grows, as each page adds the files that it links to
            copy = folder / place_of(file)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(self._content(file))
        if self._broken_links:
            raise SiteError("these links lead to no file of the repository:\n" + "\n".join(self._broken_links))

    def _content(self, file: PurePosixPath) -> bytes:
        path = self._root / file
        if file.suffix in PICTURES:
            return path.read_bytes()
        if path.is_dir():
            page = SOURCE_SETTINGS + self._translate(file, self._listing(file))
        elif file.suffix == ".md":
            page = self._translate(file, path.read_text(encoding="utf-8"))
        else:
            page = SOURCE_SETTINGS + _source_page(file, path.read_text(encoding="utf-8"))
        return page.encode()

    def _listing(self, folder: PurePosixPath) -> str:
        # Only git knows which files are part of the repository, and which are a developer's own.
        names = subprocess.check_output(["git", "ls-files", "-z"], cwd=self._root / folder, encoding="utf-8")
        items = [f"* [`{name}`]({quote(f'{folder.name}/{name}')})\n" for name in names.split("\0") if name]
        return f"# `{folder}/`\n\n" + "".join(items)

    def _translate(self, page: PurePosixPath, text: str) -> str:
        return dialect.translate(text, lambda target: self._follow(page, target))

    def _follow(self, page: PurePosixPath, target: str) -> str:
        """Note the file that a link leads to, and return the link's target on the site."""
        file = linked_file(page, target)
        if file is None:
            return target
        if file.is_absolute() or ".." in file.parts or not (self._root / file).exists():
            self._broken_links.append(f"  {page}: {target}")
            return target
        if (self._root / file / "README.md").exists():
            file /= "README.md"
        if file not in self._found:
            self._found.append(file)
        path = quote(posixpath.relpath(place_of(file), place_of(page).parent))
        anchor = urlsplit(target).fragment
        return f"{path}#{anchor}" if anchor else path


def _source_page(file: PurePosixPath, source: str) -> str:
    fence = "```" + max(re.findall("`+", source), key=len, default="")
    language = file.suffix.removeprefix(".") or "text"
    return f"# `{file}`\n\n{fence}{language}\n{source.rstrip()}\n{fence}\n"
