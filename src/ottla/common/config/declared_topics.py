"""The syntax of `ottla.topics`, which extends that of `KAFKA_CREATE_TOPICS` in the wurstmeister/kafka image.

orders:3, prices:1:1:compact, audit:retention.ms=-1
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ottla.common.config.topic_settings import validate_topic_configs
from ottla.common.config.values import ConfigError, ConfigType, parse_value
from ottla.errors import InvalidConfig

DECLARED_TOPICS: Final = "ottla.topics"
FORM: Final = "NAME[:PARTITIONS][:REPLICAS][:POLICY][:KEY=VALUE]..."

# Commas separate entries, except in the policy `compact,delete` and in a list of required groups. That list ends at a
# space, or at a name with a partition count.
_POLICIES: Final = r"[:=](?:compact|delete),(?:compact|delete)(?![\w.-]|:\d)"
_GROUPS: Final = r":ottla\.required\.groups=[^,:\s]+(?:,[^,:\s]+(?![^,:\s]|:\d))+"
_ENTRY: Final = rf"(?:{_POLICIES}|{_GROUPS}|[^,\s])+"
_NAME: Final = r"(?!\.\.?$)[a-zA-Z0-9._-]{1,249}"


class DeclaredTopic(NamedTuple):
    """A topic that must exist. None leaves a count to the broker's default."""

    name: str
    partitions: int | None
    replicas: int | None
    configs: Mapping[str, str]


def parse_declared_topics(text: str) -> list[DeclaredTopic]:
    """Parse entries separated by commas or whitespace. The last one for a name counts. Raises `ConfigError`."""
    return list({topic.name: topic for topic in map(_parse_entry, _split(text))}.values())


def valid_declarations(text: str, reject: Callable[[ConfigError], None]) -> Iterator[str]:
    """Yield the valid entries, and pass the error of each other one to `reject`."""
    for entry in _split(text):
        try:
            _parse_entry(entry)
        except ConfigError as error:
            reject(error)
        else:
            yield entry


def with_declared_topics(properties: Mapping[str, str], entries: Iterable[str]) -> dict[str, str]:
    """Return the settings with further entries, which take precedence, in `ottla.topics`."""
    text = ", ".join(filter(None, (properties.get(DECLARED_TOPICS), *entries)))
    return {**properties, DECLARED_TOPICS: text} if text else dict(properties)


def _split(text: str) -> list[str]:
    return re.findall(_ENTRY, re.sub(r"[ \t]*([:=])[ \t]*", r"\1", text))


def _parse_entry(entry: str) -> DeclaredTopic:
    name, *fields = entry.split(":")
    positional = [field for field in fields if "=" not in field]
    try:
        if not re.fullmatch(_NAME, name):
            raise ConfigError("a name consists of up to 249 ASCII letters, digits, '.', '_' and '-'")
        if len(positional) > 3:
            raise ConfigError("too many fields")
        partitions, replicas, policy = [*positional, "", "", ""][:3]
        configs = {"cleanup.policy": policy} if policy else {}
        for field in fields:
            if "=" in field:
                setting, value = field.split("=", 1)
                configs[setting] = value
        validate_topic_configs(configs)
        return DeclaredTopic(name, _parse_count("partitions", partitions), _parse_count("replicas", replicas), configs)
    except (ConfigError, InvalidConfig) as error:
        reason = error.message if isinstance(error, InvalidConfig) else error
        raise ConfigError(f"invalid topic declaration {entry!r}: {reason}; expected {FORM}") from None


def _parse_count(field: str, text: str) -> int | None:
    count = parse_value(field, ConfigType.INT, text or "-1")
    assert isinstance(count, int)
    if count == -1:
        return None
    if count < 1:
        raise ConfigError(f"{field}: {count} is below 1")
    return count
