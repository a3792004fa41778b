"""Reads GitHub's Markdown, and translates it for Python-Markdown, which Zensical uses."""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final

from markdown_it import MarkdownIt
from markdown_it.token import Token

GITHUB: Final = MarkdownIt("commonmark").enable("table")
LIST_INDENT: Final = 4
BLOCKS: Final = {"bullet_list_open", "ordered_list_open", "table_open", "fence"}
CODE_OR_LINK: Final = re.compile(r"(?P<ticks>`+).+?(?P=ticks)|\]\((?P<target>[^)\s]+)", re.DOTALL)


def links(text: str) -> Iterator[str]:
    """Yield the targets of the links in a text, in order."""
    for block in GITHUB.parse(text):
        for token in block.children or ():
            if token.type == "link_open":
                yield str(token.attrs["href"])


def translate(text: str, retarget: Callable[[str], str]) -> str:
    """Return a page in Zensical's dialect. `retarget` gives each link and picture its new target."""
    tokens = GITHUB.parse(text)
    lines = text.split("\n")
    _retarget_links(lines, tokens, retarget)
    _name_anchors(lines, tokens)
    _unescape_pipes(lines, tokens)
    _indent_lists(lines, tokens)
    _separate_blocks(lines, tokens)
    return "\n".join(lines)


def _lines_of(token: Token) -> range:
    assert token.map is not None
    return range(*token.map)


def _retarget_links(lines: list[str], tokens: list[Token], retarget: Callable[[str], str]) -> None:
    def replace(found: re.Match[str]) -> str:
        return f"]({retarget(found['target'])}" if found["target"] else found[0]

    # The cells of a table's row share their line, which must be changed only once.
    paragraphs = dict.fromkeys(_lines_of(token) for token in tokens if token.type == "inline")
    for paragraph in paragraphs:
        text = "\n".join(lines[paragraph.start : paragraph.stop])
        lines[paragraph.start : paragraph.stop] = CODE_OR_LINK.sub(replace, text).split("\n")


def _name_anchors(lines: list[str], tokens: list[Token]) -> None:
    """Give each heading the anchor that GitHub gives it, such as `retentionms`, or `upgrade-1` for a repetition."""
    seen: Counter[str] = Counter()
    for opening, heading in pairwise(tokens):
        if opening.type == "heading_open":
            words = "".join(part.content for part in heading.children or () if part.type in ("text", "code_inline"))
            name = re.sub(r"[^\w\- ]", "", words.lower()).replace(" ", "-")
            anchor = f"{name}-{seen[name]}" if seen[name] else name
            seen[name] += 1
            lines[_lines_of(heading)[-1]] += f" {{#{anchor}}}"


def _unescape_pipes(lines: list[str], tokens: list[Token]) -> None:
    """In a table, GitHub needs a backslash before a `|` even in code. Zensical would show that backslash."""
    for token in tokens:
        if token.type == "tr_open":
            row = _lines_of(token).start
            lines[row] = CODE_OR_LINK.sub(lambda found: found[0].replace("\\|", "|"), lines[row])


def _indent_lists(lines: list[str], tokens: list[Token]) -> None:
    """On GitHub, the content of a list item is indented as far as its first word. Zensical needs four spaces."""
    for token in tokens:
        if token.type == "list_item_open":
            marker = f"{token.info}{token.markup} "
            for number in _lines_of(token)[1:]:
                if lines[number].startswith(" "):
                    lines[number] = " " * (LIST_INDENT - len(marker)) + lines[number]


def _separate_blocks(lines: list[str], tokens: list[Token]) -> None:
    """On GitHub, a list, a table or code may follow a line of text directly. Zensical needs a blank line."""
    starts = {_lines_of(token).start for token in tokens if token.type in BLOCKS and token.level == 0}
    # An item that follows another item's second paragraph would otherwise continue that paragraph.
    items = [_lines_of(token) for token in tokens if token.type == "list_item_open"]
    starts |= {item.stop for item in items if "" in lines[item.start : item.stop - 1]}
    for number in starts:
        lines[number - 1] += "\n" if number else ""
