"""Compares an existing topic with the one that a command was asked to create."""

from ottla.client.admin.admin import Admin, NewTopic
from ottla.client.admin.configs import ConfigEntry
from ottla.common.config.required_groups import parse_groups
from ottla.common.config.topic_settings import REQUIRED_GROUPS, TOPIC_SETTINGS
from ottla.common.inputs.wording import count_text
from ottla.toolkit.manage.topic_settings import topic_settings


async def find_shortfalls(admin: Admin, wanted: NewTopic) -> list[str]:
    """Describe what the topic lacks. More partitions, replicas or required groups are fine. Raises `KafkaError`."""
    name, shortfalls = wanted.name, []
    partitions = (await admin.describe_topic(name)).partitions
    if len(partitions) < wanted.partitions:
        shortfalls.append(f"{name} has {count_text(len(partitions), 'partition')}, not {wanted.partitions:,}")
    replicas = min(len(partition.replicas) for partition in partitions)
    if replicas < wanted.replication_factor:
        shortfalls.append(f"{name} has {count_text(replicas, 'replica')}, not {wanted.replication_factor}")
    if not wanted.configs:
        return shortfalls
    entries = (await topic_settings(admin, [name], list(wanted.configs))).get(name)
    if entries is None:
        return [*shortfalls, f"the settings of {name} cannot be read, so it may lack the given ones"]
    for key, text in wanted.configs.items():
        entry = entries.get(key)
        if not _satisfies(entry, key, str(text)):
            actual = f"no {key}" if entry is None or entry.value is None else f"{key}={entry.value}"
            shortfalls.append(f"{name} has {actual}, not {key}={text}")
    return shortfalls


def _satisfies(entry: ConfigEntry | None, key: str, wanted: str) -> bool:
    actual = "" if entry is None else entry.value or ""
    if key == REQUIRED_GROUPS:
        return set(parse_groups(wanted)) <= set(parse_groups(actual))
    return _meaning(key, actual) == _meaning(key, wanted)


def _meaning(key: str, text: str) -> object:
    """Return a value in a form that does not depend on its spelling, such as 0.50 for 0.5."""
    setting = TOPIC_SETTINGS.get(key)
    if setting is None:
        return text.strip()
    try:
        value = setting.parse(text)
    except ValueError:
        return text
    return frozenset(value) if isinstance(value, list | tuple) else value
