"""The list in `ottla.required.groups`: how it may be written, and how long it may be.

These rules apply when a list is set. A list that is already stored keeps its meaning, whatever its length and its
names, because an upgrade must not take the protection from a group.
"""

import re
from collections.abc import Iterable
from typing import Final
lazy import unicodedata

from ottla.common.config.topic_settings import REQUIRED_GROUPS, TOPIC_SETTINGS
from ottla.errors import InvalidConfig

MAX_GROUPS: Final = 100
"""Every retention check, probe and scrape does some work for each required group, while all clients wait."""

_IN_BRACKETS: Final = r"\s*\[([^\[\]]*)\]\s*"
_SYNTAX: Final = "\"'`;|*=<>\\\N{FULLWIDTH COMMA}\N{FULLWIDTH SEMICOLON}\N{IDEOGRAPHIC COMMA}"
_SYNTAX_CATEGORIES: Final = ("Ps", "Pe", "Pi", "Pf", "Z", "C")
"""Unicode's brackets, typographic quotes, spaces and invisible characters."""


class GroupIds(tuple[str, ...]):
    """A tuple in which `in` takes constant time. Earlier releases have stored lists of thousands of names."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        self._members = frozenset(self)

    def __contains__(self, name: object) -> bool:
        return name in self._members


def parse_groups(text: str | None) -> list[str]:
    """Return the group ids in a stored value. An invalid value has none."""
    names = TOPIC_SETTINGS[REQUIRED_GROUPS].parse_stored(text or "")
    return list(names) if isinstance(names, tuple) else []


def stored_form(setting: str, text: str) -> str:
    """Return the value to store for a topic setting. The list `[a,b]`, as `kafka-configs` spells it, becomes `a,b`."""
    in_brackets = re.fullmatch(_IN_BRACKETS, text) if setting == REQUIRED_GROUPS else None
    return text if in_brackets is None else in_brackets[1]


def check_group_count(old_text: str | None, new_text: str | None) -> None:
    """Raise `InvalidConfig` for a list that is too long, unless it has only names of the old list."""
    groups = parse_groups(new_text)
    if len(groups) > MAX_GROUPS and not set(groups) <= set(parse_groups(old_text)):
        raise InvalidConfig(f"{REQUIRED_GROUPS}: a topic can require at most {MAX_GROUPS} groups, not {len(groups):,}")


def looks_misspelled(group_id: str) -> bool:
    """Whether a name has a character that was probably meant as syntax, as in `"a"`, `a;b`, `a b` and `a*`."""
    return any(one in _SYNTAX or unicodedata.category(one).startswith(_SYNTAX_CATEGORIES) for one in group_id)


def describe_misspelling(group_id: str) -> str:
    return (
        f"{REQUIRED_GROUPS} takes {group_id!r} as the name of one group; "
        "write the exact names with only commas between them, as in billing,audit"
    )
