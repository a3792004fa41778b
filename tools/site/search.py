"""Makes Zensical's search answer everyday words with a guide.

The search finds the sections that have every word of the query, or a word that starts with it. Matches in a heading
come first, then matches whose words are close together, and then those that are nearest to the start of the heading.
It has no setting for the weight of a page, so "lag" would find a dozen methods of the Python API before any guide.
"""

import json
from pathlib import Path
from typing import Final

FILLERS: Final = "a an the i my me we our you your it is are do does can how what why to of for in on with and or"
ENDINGS: Final = "ings|ing|ies|ied|ed|es|e|y|(?<!s)s"
INVISIBLE_LETTER: Final = "\N{ZERO WIDTH SPACE}"
INVISIBLE_SPACE: Final = "\N{WORD JOINER}"
WORDS_PER_RANK: Final = 8
"""Few headings are longer."""

SEPARATOR: Final = "|".join(
    [
        rf'[\s\-_,;:!?=\[\]()\\"`/{INVISIBLE_SPACE}]+',
        r"\.(?!\d)",
        r"(?<=[Bb]ack|[Ss]et)(?=up)",  # "backup" also finds "back up"
        rf"\b(?:{'|'.join(FILLERS.split() + FILLERS.title().split())})\b",
        rf"(?<=[a-z]{{4}}|[A-Z][a-z]{{3}})(?:{ENDINGS})\b",
    ]
)
"""What the search skips, in pages and in queries. So "How do I delete topics?" finds "Deleting a topic"."""


def put_guides_first(index_file: Path) -> None:
    """Start the headings of the less wanted results with invisible words, which move a match away from the start.

    An exact name, such as `retention.ms`, still finds its entry in the reference, because no guide has it in a heading.
    """
    index = json.loads(index_file.read_text(encoding="utf-8"))
    for section in index["items"]:
        padding = (INVISIBLE_LETTER + INVISIBLE_SPACE) * WORDS_PER_RANK * _rank(section["location"])
        section["title"] = padding + section["title"]
    index_file.write_text(json.dumps(index, ensure_ascii=False), encoding="utf-8")


def _rank(location: str) -> int:
    """Return 0 for the most wanted results, which are whole guides."""
    if location.startswith(("design/", "development/", "releasing/", "repository/", "reference/python/")):
        return 3
    if location.startswith(("reference/", "glossary/", "extras/", "#")):
        return 2
    return 1 if "#" in location else 0
