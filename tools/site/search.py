"""Prepares the sections that the site's search ranks. `theme/search/ranking.js` ranks them in the reader's browser."""

import html
import json
import re
from collections import defaultdict
from pathlib import Path
from typing import Final

GUIDE: Final = 1.0
REFERENCE: Final = 0.5
LEAST_WANTED: Final = 0.25
_LINK: Final = re.compile(r'<a href="([^"]+)">(.*?)</a>', re.DOTALL)


def write_sections(site: Path) -> None:
    """Replace Zensical's `search.json`, which has each section as HTML, with `search/sections.json`."""
    link_texts = _read_link_texts(site / "index.html")
    sections = [
        {
            "location": item["location"],
            "page": _plain(item["path"][-1]),
            "title": _plain(item["title"]),
            "links": " ".join(link_texts[item["location"]]),
            "text": _plain(item["text"]),
            "weight": _weight(item["location"]),
        }
        for item in json.loads((site / "search.json").read_text(encoding="utf-8"))["items"]
        if item["location"].partition("#")[0]  # the index only leads to the other pages
    ]
    (site / "search/sections.json").write_text(json.dumps(sections, ensure_ascii=False), encoding="utf-8")
    (site / "search.json").unlink()


def _read_link_texts(index: Path) -> defaultdict[str, list[str]]:
    """Return the words with which the index links to each location. They often differ from those of its heading."""
    texts = defaultdict(list)
    for location, text in _LINK.findall(index.read_text(encoding="utf-8")):
        texts[location].append(_plain(text))
    return texts


def _plain(markup: str) -> str:
    text = re.sub(r"<[^>]*>", " ", re.sub(r"</?code>", "", markup))
    return " ".join(html.unescape(text).split())


def _weight(location: str) -> float:
    """Guides come first. An exact name, such as `retention.ms`, still finds the reference, whose heading it is."""
    if location.startswith(("design/", "development/", "releasing/", "repository/", "reference/python/")):
        return LEAST_WANTED
    return REFERENCE if location.startswith(("reference/", "glossary/", "extras/")) else GUIDE
