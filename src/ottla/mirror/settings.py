"""Copies effective topic settings, including those that a topic inherits from the source's brokers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.admin.topic_settings import required_in
from ottla.client.requests.chunks import chunks
from ottla.config import erasure_mark
from ottla.config.topic_settings import EAGER_COMPACTION, KAFKA_TOPIC_SETTINGS, MIRROR, REQUIRED_GROUPS
from ottla.errors import InvalidConfig, KafkaError
from ottla.mirror.model import Messages, some
from ottla.mirror.side import TOPICS_PER_REQUEST, Side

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
    for chunk in chunks(topics, TOPICS_PER_REQUEST):
        originals, copies = await source.topic_settings(chunk), await target.topic_settings(chunk)
        changes, required = {}, {}
        for name in chunk:
            original, copy = originals[name], copies[name]
            if isinstance(original, KafkaError):
                results[name] = original
            elif isinstance(copy, KafkaError):
                results[name] = copy
            else:
                if source.is_backup_of(target):  # it is served without the properties file, so its defaults are wrong
                    original = {key: entry for key, entry in original.items() if entry.source is ConfigSource.TOPIC}
                results[name] = left_out(original)
                if MIRROR in copy and (changed := _changes(original, copy)):  # else it was promoted meanwhile
                    changes[ConfigResource.topic(name)] = changed
                if MIRROR in copy and required_in(original) != required_in(copy):
                    required[name] = required_in(original)
        errors = await target.admin.alter_configs(changes, return_errors=True)
        results |= {one.name: error for one, error in errors.items() if error}
        for name, error in (await _require_groups(source, target, required)).items():
            if not isinstance(error, InvalidConfig):
                results[name] = error
            elif isinstance(omitted := results[name], list):  # the records of an older standby must still be copied
                omitted.append(REQUIRED_GROUPS)
    return results


async def _require_groups(source: Side, target: Side, groups: Mapping[str, list[str]]) -> dict[str, KafkaError]:
    """Set the required groups of mirrors, and return the errors.

    This is a request of its own, because a target that does not know the setting would refuse the others with it.
    """
    has_removals = not all(groups.values())
    if has_removals and (source.is_backup_of(target) or await source.next_producer_id() is None):
        # Neither a backup nor Kafka can have removed the setting, so an operator has set it for the promotion.
        groups = {name: ids for name, ids in groups.items() if ids}
    changes = {ConfigResource.topic(name): {REQUIRED_GROUPS: ",".join(ids) or None} for name, ids in groups.items()}
    errors = await target.admin.alter_configs(changes, return_errors=True) if changes else {}
    return {resource.name: error for resource, error in errors.items() if error is not None}


def failures_of(results: Mapping[str, list[str] | KafkaError]) -> list[str]:
    """Describe the errors in the result of `copy_settings`, and the required groups that were left out."""
    failures = [
        f"the settings of {name} were not copied: {one}" for name, one in results.items() if isinstance(one, KafkaError)
    ]
    if names := [name for name, one in results.items() if isinstance(one, list) and REQUIRED_GROUPS in one]:
        failures.append(
            f"the target does not know {REQUIRED_GROUPS}, so after a promotion its retention would delete unread "
            f"records of {some(names)}; upgrade it"
        )
    return failures


def report_left_out(results: Mapping[str, list[str] | KafkaError], messages: Messages) -> None:
    """Name each setting that was left out, with its topics."""
    topics: dict[str, list[str]] = {}
    for name, settings in results.items():
        for setting in () if isinstance(settings, KafkaError) else settings:
            topics.setdefault(setting, []).append(name)
    topics.pop(REQUIRED_GROUPS, None)  # `failures_of` reports it
    for setting, names in topics.items():
        messages.inform(f"{setting} does not apply to Ottla and is not copied: {some(names)}")
