"""Builds the index of the site's search. `theme/search/ranking.js` uses it in the reader's browser."""

import html
import json
import re
import shutil
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from urllib.parse import urljoin

from tools.site import SiteError

GUIDE: Final = 1.0
CLUSTER_GUIDE: Final = 0.8  # most readers who ask for "backup" or "upgrade" have a single broker
REFERENCE: Final = 0.5
LEAST_WANTED: Final = 0.25
_LINK: Final = re.compile(r'<a href="([^"]+)">(.*?)</a>', re.DOTALL)
_DEFINING_ITEM: Final = re.compile(r"<li>\s*(?:<p>)?<code>([^<]+)</code>:")
_QUOTED_MESSAGE: Final = re.compile(r"(?<!<pre>)<code>([^<]+ [^<]+)</code>")


def write_index(site: Path) -> None:
    """Replace Zensical's `search.json`, which has each section as HTML, with `search/index.json`."""
    node = shutil.which("node")
    if node is None:
        raise SiteError("node is needed to build the search's index; install Node.js")
    sections = json.dumps(list(_read_sections(site))).encode()
    with (site / "search/index.json").open("wb") as index:
        if subprocess.run([node, site / "search/build.js"], input=sections, stdout=index, check=False).returncode:
            raise SiteError("node could not build the search's index")
    (site / "search.json").unlink()


def _read_sections(site: Path) -> Iterator[dict[str, str | float]]:
    """Yield the fields of each section.

    `above` has the headings above the section's own, and `links` the texts of the links to the section. `defined` has
    the names that the section defines, and `quoted` the messages and commands in its sentences.
    """
    link_texts = _read_link_texts(site)
    headings: list[str] = []  # from the page's title down to the current section's heading
    for item in json.loads((site / "search.json").read_text(encoding="utf-8"))["items"]:
        if not item["location"].partition("#")[0]:
            continue  # the index only leads to the other pages
        headings[item["level"] - 1 :] = [_plain(item["title"])]
        yield {
            "location": item["location"],
            "page": _plain(item["path"][-1]),
            "title": headings[-1],
            "above": " ".join(headings[:-1] or headings),
            "links": "\n".join(sorted(link_texts[item["location"]])),
            "defined": _plain(" ".join(_defined_names(item["location"], headings[-1], item["text"]))),
            "quoted": _plain(" ".join(_QUOTED_MESSAGE.findall(item["text"]))),
            "text": _plain(item["text"]),
            "weight": _weight(item["location"], menu=item["path"][:-1]),
        }


def _read_link_texts(site: Path) -> defaultdict[str, set[str]]:
    """Return the words with which the pages link to each location. They often differ from those of its heading."""
    texts = defaultdict(set)
    for file in site.rglob("index.html"):
        article = file.read_text(encoding="utf-8").partition("<article")[2].partition("</article>")[0]
        for target, text in _LINK.findall(article):
            texts[urljoin(file.relative_to(site).as_posix(), target)].add(_plain(text).lower())
    return texts


def _defined_names(location: str, heading: str, markup: str) -> list[str]:
    """The reference defines a name under a heading of its own, or in an item such as "`--from WHERE`: ..."."""
    if not location.startswith("reference/"):
        return []
    names = _DEFINING_ITEM.findall(markup)
    return names if " " in heading else [heading, *names]


def _plain(markup: str) -> str:
    text = re.sub(r"<[^>]*>", " ", re.sub(r"</?code>", "", markup))
    return " ".join(html.unescape(text).split())


def _weight(location: str, menu: list[str]) -> float:
    """Guides come first, and pages for Ottla's developers last. `menu` has the titles above the page in the menu."""
    is_outside_docs = location.startswith("repository/")
    if "Develop Ottla" in menu or location.startswith("reference/python/") or (is_outside_docs and not menu):
        return LEAST_WANTED
    if is_outside_docs or location.startswith(("reference/", "glossary/", "extras/")):
        return REFERENCE
    return CLUSTER_GUIDE if location.startswith("cluster/") else GUIDE
