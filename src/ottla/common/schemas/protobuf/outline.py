"""Finds what must be known about a schema's text before protoc sees it."""

import re
from dataclasses import dataclass
from typing import Final

from ottla.common.schemas.limits import MAX_DEPTH
from ottla.common.schemas.model import InvalidSchema

# Unterminated comments and strings match too, so that no text is scanned twice.
_TOKEN: Final = re.compile(
    r"""//[^\n]* | /\*.*?(?:\*/|\Z) | "(?>[^"\\\n]|\\.)*+"? | '(?>[^'\\\n]|\\.)*+'? | \w+ | [^\s\w]""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
_MAP_ENTRY: Final = ["option", "map_entry", "=", "true", ";"]


@dataclass(frozen=True, slots=True)
class Outline:
    """A text's imports, and the paths of the messages that declare `option map_entry = true`.

    Confluent's registry stores the maps of a descriptor in that form, which protoc refuses. `text` lacks the option.
    """

    text: str
    imports: list[str]
    map_entries: list[list[str]]


def outline(text: str) -> Outline:
    """Scan a text, leaving syntax errors to protoc. Raises `InvalidSchema` if it is nested too deeply."""
    matches = [match for match in _TOKEN.finditer(text) if not text.startswith(("//", "/*"), match.start())]
    tokens = [match[0] for match in matches]
    imports: list[str] = []
    map_entries: list[list[str]] = []
    blocks: list[str] = []  # the word before each open bracket
    kept: list[str] = []
    position = 0
    for index, token in enumerate(tokens):
        if token in ("{", "<"):
            blocks.append(tokens[index - 1])
            if len(blocks) > MAX_DEPTH:
                raise InvalidSchema(f"the schema is nested more than {MAX_DEPTH} deep")
        elif token in ("}", ">"):
            del blocks[-1:]
        elif token == "import" and (name := _imported_name(tokens, index + 1)) is not None:
            imports.append(name)
        elif token == "option" and tokens[index : index + len(_MAP_ENTRY)] == _MAP_ENTRY:
            map_entries.append(blocks.copy())
            start, end = matches[index].start(), matches[index + len(_MAP_ENTRY) - 1].end()
            kept += text[position:start], re.sub(r"[^\n]", " ", text[start:end])  # errors keep their positions
            position = end
    return Outline("".join(kept) + text[position:], imports, map_entries)


def _imported_name(tokens: list[str], index: int) -> str | None:
    """Join adjacent strings, as protoc does. Escapes stay as they are, and so match no valid name."""
    if index < len(tokens) and tokens[index] in ("public", "weak", "option"):
        index += 1
    parts = []
    while index < len(tokens) and tokens[index][0] in "\"'":
        parts.append(tokens[index][1:-1])
        index += 1
    return "".join(parts) if parts else None
