"""Notices a retention setting that has vanished, before its default deletes records.

A properties file is not part of the data, so it can be forgotten at a restart, a restore, an import or an export. A
broker therefore records with its data the settings under which it keeps more than the defaults would. The next broker
starts only if it has a value for each of them. Any value will do, since somebody has then made a choice.

The record is text, with one `name=value` line for each setting.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.values import Value

_BUCKET_DELAY: Final = "ottla.cluster.delete.delay.ms"
_RETENTION_SETTINGS: Final = (
    {"log.retention.ms": 1, "log.retention.minutes": 60_000, "log.retention.hours": 3_600_000},
    {"log.cleanup.policy": 1},
    {"log.cleaner.delete.retention.ms": 1},
    {"log.cleaner.min.compaction.lag.ms": 1},
    {"offsets.retention.minutes": 1},
    {_BUCKET_DELAY: 1},
)
"""Each with its synonyms in order of precedence, and their units. The last one has the default."""


def format_retention(config: BrokerConfig) -> str:
    """Return a `name=value` line for each setting that keeps more data than its default."""
    lines = []
    for synonyms in _applicable(config):
        name = _find_explicit(config, synonyms)
        if name is None:
            continue
        last = [*synonyms][-1]
        default = _amount(BROKER_SETTINGS[last].effective_default, synonyms[last])
        amount = _amount(config.get(name), synonyms[name])
        if amount > default:
            lines.append(f"{name}={config.raw[name].strip()}\n")
    return "".join(lines)


def extend_retention(stored: str, layers: Iterable[Mapping[str, str]]) -> str:
    """Return a record that also requires what any of these sets of broker settings keeps beyond the defaults."""
    lines = stored.splitlines()
    for layer in layers:
        names = [name for synonyms in _RETENTION_SETTINGS for name in synonyms if name in layer]
        values = {name: BROKER_SETTINGS[name].parse_stored(layer[name]) for name in names}
        lines += required_settings(format_retention(BrokerConfig(layer, values, [])))
    return "".join(f"{line}\n" for line in dict.fromkeys(lines))


def required_settings(stored: str) -> list[str]:
    """Return the `name=value` lines for which a broker needs a value."""
    return [line for line in stored.splitlines() if not line.startswith("#")]


def describe_vanished_retention(stored: str, config: BrokerConfig) -> str | None:
    """Return why a broker with these settings, including its dynamic ones, must not start. None if it may."""
    vanished = [
        line
        for line in required_settings(stored)
        for synonyms in _applicable(config)
        if line.partition("=")[0] in synonyms and _find_explicit(config, synonyms) is None
    ]
    if not vanished:
        return None
    return (
        "the last broker of this data had retention settings that this one lacks, and the defaults would delete "
        f"records; start with that broker's properties file, or with -o {' -o '.join(vanished)} (any value is accepted)"
    )


def _applicable(config: BrokerConfig) -> list[dict[str, int]]:
    has_bucket = config.is_clustered and config.text("ottla.cluster.store") != "database"
    return [synonyms for synonyms in _RETENTION_SETTINGS if has_bucket or _BUCKET_DELAY not in synonyms]


def _find_explicit(config: BrokerConfig, synonyms: Iterable[str]) -> str | None:
    return next((name for name in synonyms if config.explicit(name) is not None), None)


def _amount(value: Value, unit: int) -> float:
    """Return a number that is larger for a value that keeps more."""
    if isinstance(value, int):  # a time, which is unlimited if negative
        return float("inf") if value < 0 else value * unit
    return isinstance(value, tuple) and "delete" not in value  # log.cleanup.policy
