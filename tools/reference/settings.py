"""Generates `settings.md` and `errors.md`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from ottla.config.documentation import SECTIONS, facts, sentence
from ottla.config.setting import Scope, Setting
from ottla.errors import ERRORS

SETTINGS_HEAD: Final = """\
# Settings

This page is generated from the tables in `src/ottla/config/` by `make docs`.

Names, types, defaults and allowed values are Apache Kafka 4.4's. Settings that Ottla ignores are marked *No effect*,
with the reason. Times and sizes are in the unit that the name ends in.
"""

ERRORS_HEAD: Final = """\
# Errors

This page is generated from the classes in `src/ottla/errors.py` by `make docs`.

The errors of Kafka's protocol. After a retriable error, the same request may succeed later.

| Code | Name | Retriable | Meaning |
|--:|---|---|---|
"""


def settings_page() -> str:
    """Return `settings.md`."""
    return SETTINGS_HEAD + "".join(
        f"\n## {title}\n\n{introduction}\n" + "".join(_setting_sections(scope, table))
        for title, introduction, scope, table in SECTIONS
    )


def errors_page() -> str:
    """Return `errors.md`."""
    return ERRORS_HEAD + "".join(
        f"| {code} | `{error.name}` | {'yes' if error.retriable else ''} | {error.sentence} |\n"
        for code, error in ERRORS.items()
    )


def _setting_sections(scope: Scope, table: Mapping[str, Setting]) -> Iterator[str]:
    for name, setting in table.items():
        yield f"\n### {name}\n\n{sentence(scope, name)}\n\nType {'; '.join(facts(setting))}.\n"
