"""Merge broker settings from several sources, and report where one overrides another."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import combinations
from typing import Final, NamedTuple

from ottla.config.topic_settings import TOPIC_SETTINGS

_SHOWN: Final = ("listeners", "advertised.listeners", "listener.security.protocol.map", "log.dirs", "node.id")
"""Settings whose values appear in warnings. Others may hold secrets."""


class SettingsSource(NamedTuple):
    """Settings from one place; `name` identifies it in warnings. A value of None unsets the setting."""

    name: str
    properties: Mapping[str, str | None]


def merge_sources(sources: Iterable[SettingsSource]) -> tuple[dict[str, str], list[str]]:
    """Return the merged settings, in which later sources win, and a warning for each overridden value."""
    merged: dict[str, str] = {}
    origins: dict[str, str] = {}
    warnings: list[str] = []
    for source in sources:
        for name, value in source.properties.items():
            if value is None:
                merged.pop(name, None)
                continue
            old = merged.get(name, value)
            if old.strip() != value.strip():
                values = f": using {value} instead of {old}" if name in _SHOWN else ""
                warnings.append(f"{name} from {source.name} overrides {origins[name]}{values}")
            merged[name], origins[name] = value, source.name
    return merged, [*warnings, *_hidden_by_synonyms(origins)]


def _hidden_by_synonyms(origins: Mapping[str, str]) -> Iterator[str]:
    """Kafka prefers `log.retention.ms` to `log.retention.hours`, for example, whatever their sources."""
    families = [[name for name, _ in setting.synonyms] for setting in TOPIC_SETTINGS.values()]
    for family in (["log.dirs", "log.dir"], *families):
        for preferred, hidden in combinations([name for name in family if name in origins], 2):
            if origins[preferred] != origins[hidden]:
                yield f"{preferred} from {origins[preferred]} overrides {hidden} from {origins[hidden]}"
