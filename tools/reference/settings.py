"""Generates `settings.md` and `errors.md`."""

from collections.abc import Iterator, Mapping
from typing import Final

from ottla.common.config.documentation import SECTIONS, facts, has_effect, sentence
from ottla.common.config.notes import NO_EFFECT
from ottla.common.config.setting import Scope, Setting
from ottla.errors import ERRORS

SETTINGS_HEAD: Final = """\
# Settings

This page is generated from the tables in `src/ottla/common/config/` by `make docs`.

Names, types, defaults and allowed values are Apache Kafka 4.4's. Times and sizes are in the unit that the name ends in.
The settings that Ottla ignores are [listed at the end](#settings-without-effect).
"""

IGNORED_HEAD: Final = """
## Settings without effect

Ottla accepts these settings of Kafka, but does not use them. They are broker settings unless marked otherwise.

| Settings | Reason |
|---|---|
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
    sections = (
        f"\n## {title}\n\n{introduction}\n{entries}"
        for title, introduction, scope, table in SECTIONS
        if (entries := "".join(_setting_sections(scope, table)))
    )
    return SETTINGS_HEAD + "".join(sections) + IGNORED_HEAD + "".join(_ignored_rows())


def errors_page() -> str:
    """Return `errors.md`."""
    return ERRORS_HEAD + "".join(
        f"| {code} | `{error.name}` | {'yes' if error.retriable else ''} | {error.sentence} |\n"
        for code, error in ERRORS.items()
    )


def _setting_sections(scope: Scope, table: Mapping[str, Setting]) -> Iterator[str]:
    for name, setting in table.items():
        if has_effect(scope, name):
            yield f"\n### {name}\n\n{sentence(scope, name)}\n\nType {'; '.join(facts(setting))}.\n"


def _ignored_rows() -> Iterator[str]:
    """Yield one row for each reason why settings have no effect."""
    by_reason: dict[str, list[str]] = {}
    for _, _, scope, table in SECTIONS:
        for name in table:
            if reason := (sentence(scope, name) or "").partition(NO_EFFECT)[2]:
                suffix = "" if scope is Scope.BROKER else f" ({scope.value})"
                by_reason.setdefault(reason, []).append(f"`{name}`{suffix}")
    for reason, names in by_reason.items():
        yield f"| {', '.join(names)} | {reason[0].upper()}{reason[1:]} |\n"
