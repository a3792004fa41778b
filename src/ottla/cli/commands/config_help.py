"""Setting descriptions for `ottla configs explain`, from the same tables as the settings reference."""

from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import NamedTuple

from ottla.common.config.documentation import SECTIONS, facts, sentence


class SettingHelp(NamedTuple):
    """The description of one setting."""

    name: str
    scope: str
    facts: str
    documentation: str


def explained(pattern: str) -> Iterator[SettingHelp]:
    """Yield the settings of every scope whose names match, in the order of the reference page."""
    for _, _, scope, table in SECTIONS:
        for name, setting in table.items():
            if fnmatchcase(name, pattern):
                summary = "; ".join(facts(setting)).replace("`", "")
                yield SettingHelp(name, scope.value, summary, sentence(scope, name) or "")
