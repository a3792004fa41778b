"""What the words of a query show. How it uses a field is a question for DuckDB, which `plan.py` asks."""

import re
from typing import Final

from ottla.toolkit.tables.queries.statements import quoted, tokens_of

_ASKING_FOR_NAMES: Final = frozenset(
    {"json_keys", "json_exists", "json_each", "json_tree", "json_structure", "json_group_structure", "json_type"}
)


class Words:
    """The tokens of a query. Names are compared in lower case.

    Attributes:
        asks_for_names: Whether it can tell an absent name in JSON from one that is null, as `m->'a' is null` can.
        converts_rows: Whether it may turn a whole row into JSON, as `to_json(orders)` does.
        describes: Whether it asks for the types of columns.
        reads_rows: Whether it is more than a request for a description or a plan.
    """

    def __init__(self, text: str) -> None:
        tokens = tokens_of(text)
        present = set(tokens)
        self.asks_for_names = bool(present & _ASKING_FOR_NAMES or ("->" in present and present & {"null", "count"}))
        self.converts_rows = bool(present & {"to_json", "row_to_json"})
        self.describes = bool(present & {"describe", "show"}) or tokens[:1] == ["desc"]
        self.reads_rows = not (self.describes or "explain" in present)
        self._positions: dict[str, int] = {}
        for position, token in enumerate(tokens):
            in_string = [token[1:-1], *re.findall(r"\w+", token)] if token.startswith("'") else []  # `'$.after.price'`
            for name in (token, *map(quoted, in_string)):
                self._positions.setdefault(name if name.startswith('"') else quoted(name), position)

    def position_of(self, name: str) -> int | None:
        """Return where the query first has a name."""
        return self._positions.get(quoted(name.lower()))

    def has(self, name: str) -> bool:
        return self.position_of(name) is not None
