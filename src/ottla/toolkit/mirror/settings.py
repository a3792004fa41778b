"""Copies effective topic settings, including those that a topic inherits from the source's brokers."""

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Final

from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.common.config import erasure_mark
from ottla.common.config.topic_settings import EAGER_COMPACTION, KAFKA_TOPIC_SETTINGS, MIRROR, REQUIRED_GROUPS
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError
from ottla.toolkit.manage.topic_settings import required_in
from ottla.toolkit.mirror.model import Messages
from ottla.toolkit.mirror.side import TOPICS_PER_REQUEST, Side

_OF_THE_SOURCE: Final = (
    "min.insync.replicas",
    "unclean.leader.election.enable",
    "leader.replication.",
    "follower.replication.",
    "local.retention.",
    "remote.",
)
"""Prefixes of the settings about replicas and tiers, which Ottla does not have."""


def is_copied(entry: ConfigEntry) -> bool:
    """Whether Ottla has the setting and accepts its value."""
    setting = KAFKA_TOPIC_SETTINGS.get(entry.name)
    if setting is None or entry.value is None or entry.name.startswith(_OF_THE_SOURCE):
        return False
    return setting.parse_stored(entry.value) is not None


def left_out(settings: Mapping[str, ConfigEntry]) -> list[str]:
    """Return the settings that the source's operator chose and that are not copied, as NAME=VALUE."""
    return [f"{name}={entry.value}" for name, entry in settings.items() if _is_chosen(entry) and not is_copied(entry)]


def _is_chosen(entry: ConfigEntry) -> bool:
    if entry.is_default or entry.value is None or entry.name.startswith("ottla."):
        return False
    setting = KAFKA_TOPIC_SETTINGS.get(entry.name)
    return setting is None or entry.value != setting.format(setting.effective_default)


def _changes(original: Mapping[str, ConfigEntry], copy: Mapping[str, ConfigEntry]) -> dict[str, str | None]:
    """A chosen value is set even if the target inherits the same, since its brokers' settings may change."""
    overrides = {name: entry.value for name, entry in original.items() if entry.source is ConfigSource.TOPIC}
    temporary = erasure_mark.temporary_names(overrides)
    changes = {
        name: entry.value
        for name, entry in original.items()
        if is_copied(entry)
        and (
            name not in copy
            or copy[name].value != entry.value
            or (not entry.is_default and copy[name].source is not ConfigSource.TOPIC)
        )
        and name not in temporary
    }
    if EAGER_COMPACTION in copy:  # a killed erasure leaves it behind, and a running one sets it again
        changes[EAGER_COMPACTION] = None
    return changes


async def copy_settings(source: Side, target: Side, topics: Sequence[str]) -> dict[str, list[str] | KafkaError]:
    """Give mirrors the settings of their originals. Returns what was left out of each, or its error."""
    results: dict[str, list[str] | KafkaError] = {}
    for chunk in batched(topics, TOPICS_PER_REQUEST):
        found, changes = await _compare(source, target, chunk)
        errors = await target.admin.alter_configs(changes, return_errors=True)
        results |= found | {one.name: error for one, error in errors.items() if error}
    return results


async def describe_outdated_settings(source: Side, target: Side, topics: Sequence[str]) -> list[str]:
    """Describe the mirrors whose settings `copy_settings` would change."""
    problems, outdated = [], []
    for chunk in batched(topics, TOPICS_PER_REQUEST):
        found, changes = await _compare(source, target, chunk)
        problems += failures_of(found)
        outdated += [one.name for one, changed in changes.items() if changed.keys() != {EAGER_COMPACTION}]
    if outdated and not source.is_backup_of(target):  # an operator raises the retention of what a backup brings back
        problems.append(f"the settings of {some(outdated)} differ from the source's; run `ottla mirror run`")
    return problems


async def _compare(
    source: Side, target: Side, topics: Sequence[str]
) -> tuple[dict[str, list[str] | KafkaError], dict[ConfigResource, dict[str, str | None]]]:
    """Return what is left out of each topic or its error, and the changes that the mirrors need."""
    results: dict[str, list[str] | KafkaError] = {}
    changes = {}
    originals, copies = await source.topic_settings(topics), await target.topic_settings(topics)
    for name in topics:
        original, copy = originals[name], copies[name]
        if isinstance(original, KafkaError):
            results[name] = original
            continue
        if isinstance(copy, KafkaError):
            results[name] = copy
            continue
        if source.is_backup_of(target):  # it is served without the properties file, so its defaults are wrong
            original = {key: entry for key, entry in original.items() if entry.source is ConfigSource.TOPIC}
        results[name] = left_out(original)
        if MIRROR not in copy:  # it was promoted meanwhile
            continue
        changed, required = _changes(original, copy), required_in(original)
        if required != required_in(copy) and (required or await _can_remove_required_groups(source, target)):
            changed[REQUIRED_GROUPS] = ",".join(required) or None
        if changed:
            changes[ConfigResource.topic(name)] = changed
    return results, changes


async def _can_remove_required_groups(source: Side, target: Side) -> bool:
    """Neither a backup nor Kafka can have removed the setting, so an operator has set it for the promotion."""
    return not source.is_backup_of(target) and await source.next_producer_id() is not None


def failures_of(results: Mapping[str, list[str] | KafkaError]) -> list[str]:
    """Describe the errors in the result of `copy_settings`."""
    return [
        f"the settings of {name} were not copied: {one}" for name, one in results.items() if isinstance(one, KafkaError)
    ]


def report_left_out(results: Mapping[str, list[str] | KafkaError], messages: Messages) -> None:
    """Name each setting that was left out, with its topics."""
    topics: dict[str, list[str]] = {}
    for name, settings in results.items():
        for setting in () if isinstance(settings, KafkaError) else settings:
            topics.setdefault(setting, []).append(name)
    for setting, names in topics.items():
        messages.inform(f"{setting} does not apply to Ottla and is not copied: {some(names)}")
