"""Every setting of a client metrics subscription (KIP-714)."""

import re
from collections.abc import Mapping
from typing import Final

from ottla.common.config import notes
from ottla.common.config.setting import INT, LIST, MEDIUM, Setting, table
from ottla.common.config.validators import ListOf
from ottla.common.config.values import ConfigError
from ottla.errors import InvalidConfig, InvalidRequest

ANY_ITEMS: Final = ListOf(may_be_empty=True)

CLIENT_METRICS_SETTINGS: Final = table(
    Setting("interval.ms", INT, 300_000, None, MEDIUM,
            doc="Interval in milliseconds between pushes of a client's metrics, from 100 to 3,600,000. "
                + notes.NO_CLIENT_METRICS),
    Setting("match", LIST, (), ANY_ITEMS, MEDIUM,
            doc="The clients that the subscription applies to, such as `client_id=PATTERN`; an empty list matches "
                "all. " + notes.NO_CLIENT_METRICS),
    Setting("metrics", LIST, (), ANY_ITEMS, MEDIUM,
            doc="Prefixes of the metrics that clients push; an empty list requests none, `*` for all. "
                + notes.NO_CLIENT_METRICS),
)  # fmt: skip
"""Which clients push which metrics, and how often."""

MIN_INTERVAL_MS: Final = 100
MAX_INTERVAL_MS: Final = 3_600_000
MATCHABLE: Final = frozenset(
    {
        "client_instance_id",
        "client_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    }
)
"""The client attributes that a subscription can match."""


def validate_client_metrics_configs(overrides: Mapping[str, str]) -> None:
    """Validate a subscription. Raises `InvalidConfig` for malformed values, otherwise `InvalidRequest`."""
    for name, text in overrides.items():
        setting = CLIENT_METRICS_SETTINGS.get(name)
        if setting is None:
            raise InvalidRequest(f"Unknown client metrics configuration: {name}")
        try:
            value = setting.parse(text)
        except ConfigError as error:
            raise InvalidConfig(str(error)) from None
        if isinstance(value, int) and not MIN_INTERVAL_MS <= value <= MAX_INTERVAL_MS:
            raise InvalidRequest(f"{name}: {value} is outside the range [{MIN_INTERVAL_MS},...,{MAX_INTERVAL_MS}]")
        if name == "match" and isinstance(value, tuple):
            for pattern in value:
                _check_pattern(pattern)


def _check_pattern(pattern: str) -> None:
    name, equals, expression = (part.strip() for part in pattern.partition("="))
    if not equals or not expression or name not in MATCHABLE:
        raise InvalidConfig(f"match: {pattern!r} is not one of {', '.join(sorted(MATCHABLE))} = expression")
    try:
        re.compile(expression)
    except re.error as error:
        raise InvalidConfig(f"match: {expression!r} is not a valid regular expression: {error}") from None
