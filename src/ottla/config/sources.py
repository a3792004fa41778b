"""Merge broker settings from several sources, and report where one overrides another."""

import math
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import combinations
from typing import Final, NamedTuple

from ottla.config.topic_settings import TOPIC_SETTINGS
from ottla.config.values import ConfigError

_SHOWN: Final = ("listeners", "advertised.listeners", "listener.security.protocol.map", "log.dirs", "node.id")
"""Settings whose values appear in warnings. Others may hold secrets."""


class SettingsSource(NamedTuple):
    """Settings from one place; `name` identifies it in warnings. A value of None unsets the setting."""

    name: str
    properties: Mapping[str, str | None]


def merge_sources(sources: Iterable[SettingsSource]) -> tuple[dict[str, str], list[str]]:
    """Return the merged settings, in which later sources win, and a warning for each overridden value.

    Raises `ConfigError` if a later source asks in vain for a longer retention, because an earlier one has a finer unit.
    """
    merged: dict[str, str] = {}
    origins: dict[str, str] = {}
    warnings: list[str] = []
    ranks: dict[str, int] = {}
    for rank, source in enumerate(sources):
        for name, value in source.properties.items():
            if value is None:
                merged.pop(name, None)
                continue
            old = merged.get(name, value)
            if old.strip() != value.strip():
                values = f": using {value} instead of {old}" if name in _SHOWN else ""
                warnings.append(f"{name} from {source.name} overrides {origins[name]}{values}")
            merged[name], origins[name], ranks[name] = value, source.name, rank
    limits = _retention_limits_ms(merged)
    if limits:
        applied, *hidden = limits
        for name in hidden:
            if ranks[name] > ranks[applied] and limits[name] > limits[applied]:
                raise ConfigError(
                    f"{name} from {origins[name]} would not apply, because {applied} from {origins[applied]} takes "
                    f"precedence; set {applied} instead"
                )
    return merged, [*warnings, *_hidden_by_synonyms(origins)]


def _retention_limits_ms(properties: Mapping[str, str]) -> dict[str, float]:
    """Return the valid values of `log.retention.ms` and its synonyms, in order of precedence."""
    limits: dict[str, float] = {}
    for synonym in TOPIC_SETTINGS["retention.ms"].synonyms:
        with suppress(KeyError, ValueError):
            limit_ms = synonym.in_our_unit(int(properties[synonym.name]))
            limits[synonym.name] = math.inf if limit_ms < 0 else limit_ms
    return limits


def _hidden_by_synonyms(origins: Mapping[str, str]) -> Iterator[str]:
    """Kafka prefers `log.retention.ms` to `log.retention.hours`, for example, whatever their sources."""
    families = [[name for name, _ in setting.synonyms] for setting in TOPIC_SETTINGS.values()]
    for family in (["log.dirs", "log.dir"], *families):
        for preferred, hidden in combinations([name for name in family if name in origins], 2):
            if origins[preferred] != origins[hidden]:
                yield f"{preferred} from {origins[preferred]} overrides {hidden} from {origins[hidden]}"
