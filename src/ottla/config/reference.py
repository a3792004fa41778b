"""Generates `docs/reference/settings.md` and `docs/reference/errors.md` for `make docs`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from ottla.config.broker_settings import DYNAMIC_ONLY_SETTINGS, KAFKA_BROKER_SETTINGS, OTTLA_SETTINGS
from ottla.config.client_metrics_settings import CLIENT_METRICS_SETTINGS
from ottla.config.documentation import sentence
from ottla.config.group_settings import GROUP_SETTINGS
from ottla.config.quota_settings import IP_QUOTAS, USER_AND_CLIENT_QUOTAS
from ottla.config.setting import Default, Scope, Setting
from ottla.config.topic_settings import KAFKA_TOPIC_SETTINGS, OTTLA_TOPIC_SETTINGS
from ottla.config.values import Value
from ottla.errors import ERRORS

SETTINGS_HEAD: Final = """\
# Settings

This page is generated from the tables in `src/ottla/config/` by `python -m ottla.config.reference docs/reference`.

Names, types, defaults and allowed values are Apache Kafka 4.4's. Settings that Ottla ignores are marked *No effect*,
with the reason. Times and sizes are in the unit that the name ends in.
"""

ERRORS_HEAD: Final = """\
# Errors

This page is generated from the classes in `src/ottla/errors.py` by `python -m ottla.config.reference docs/reference`.

The errors of Kafka's protocol. After a retriable error, the same request may succeed later.

| Code | Name | Retriable | Meaning |
|--:|---|---|---|
"""

SECTIONS: Final[tuple[tuple[str, str, Scope, Mapping[str, Setting]], ...]] = (
    ("Ottla's settings", "Set like other broker settings.", Scope.BROKER, OTTLA_SETTINGS),
    (
        "Broker",
        "Set in the configuration file or with `-o name=value`. *Dynamic* settings can also change at run time.",
        Scope.BROKER,
        KAFKA_BROKER_SETTINGS,
    ),
    ("Broker, dynamic only", "Set with IncrementalAlterConfigs.", Scope.BROKER, DYNAMIC_ONLY_SETTINGS),
    (
        "Topic",
        "Set at creation or later. *Falls back to* names the broker settings that supply the default.",
        Scope.TOPIC,
        KAFKA_TOPIC_SETTINGS,
    ),
    ("Topic, Ottla only", "Set at creation only.", Scope.TOPIC, OTTLA_TOPIC_SETTINGS),
    ("Group", "Set with IncrementalAlterConfigs on a group.", Scope.GROUP, GROUP_SETTINGS),
    ("Client metrics", "Set on a subscription (KIP-714).", Scope.CLIENT_METRICS, CLIENT_METRICS_SETTINGS),
    ("User and client quotas", "Set with AlterClientQuotas.", Scope.QUOTA, USER_AND_CLIENT_QUOTAS),
    ("IP quotas", "Set with AlterClientQuotas.", Scope.QUOTA, IP_QUOTAS),
)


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


def facts(setting: Setting) -> Iterator[str]:
    """Yield a setting's type, range, default and other attributes as Markdown fragments."""
    yield setting.type.name.lower()
    if setting.validator is not None and str(setting.validator):
        yield f"`{setting.validator}`"
    yield f"default {_shown(setting, setting.effective_default)}"
    if setting.ottla_default is not Default.KAFKA:
        yield f"Kafka's {'none' if isinstance(setting.default, Default) else _shown(setting, setting.default)}"
    if setting.update_mode is not None and setting.update_mode.value != "read-only":
        yield f"dynamic {setting.update_mode.value}"
    others = [synonym.name for synonym in setting.synonyms if synonym.name != setting.name or not setting.update_mode]
    if others:
        yield "falls back to " + ", ".join(f"`{name}`" for name in others)
    if setting.internal:
        yield "internal"


def _shown(setting: Setting, value: Value) -> str:
    text = setting.format(value)
    return "none" if text is None else f"`{text}`" if text else "empty"


def write_pages(directory: Path) -> None:
    """Write both pages."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "settings.md").write_text(settings_page(), encoding="utf-8")
    (directory / "errors.md").write_text(errors_page(), encoding="utf-8")


if __name__ == "__main__":
    write_pages(Path(sys.argv[1]))
