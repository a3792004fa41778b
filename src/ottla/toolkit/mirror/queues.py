"""The part of `GroupCopier` that is specific to share groups: their start offsets, and their settings.

Kafka's protocol shows only a share group's start offset, below which all records are finished. Records that were
finished beyond it are delivered again on the target. Kafka's start offset can lag, so its most recently finished
records can be delivered again too. A group's settings are copied only once its first member has joined on the source.
"""

from collections.abc import Mapping
from typing import Final

from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.requests.results import or_raise
from ottla.common.config.replication import SHARE_STATE_FACTOR
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.inputs.wording import some
from ottla.errors import (
    GroupAuthorizationFailed,
    GroupIdNotFound,
    InvalidConfig,
    InvalidReplicationFactor,
    KafkaError,
    NonEmptyGroup,
    TopicAuthorizationFailed,
    UnsupportedVersion,
)
from ottla.model import TopicPartition
from ottla.toolkit.manage.topic_settings import required_in, topic_settings
from ottla.toolkit.mirror.hazards import refused_groups
from ottla.toolkit.mirror.model import Messages
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.survey import value_of

UNKNOWN: Final = -1
"""Kafka stores no start offset for a partition until the group has acknowledged or released a record of it."""
_SETTING_PREFIXES: Final = ("share.", "errors.deadletterqueue.")
_REMEDIES: Final[Mapping[type[KafkaError], str]] = {
    GroupAuthorizationFailed: "grant the permissions of `ottla mirror grant` on the group, on both sides",
    NonEmptyGroup: "stop its workers on the target",
    InvalidConfig: "give it a value that the target accepts, with `ottla configs set group`",
    TopicAuthorizationFailed: "grant Read on the target's topics",
    GroupIdNotFound: "the target has another type of group with this id; delete it with `ottla groups delete`",
    UnsupportedVersion: "the source is older than Kafka 4.1, or one side has share groups turned off",
    InvalidReplicationFactor: f"lower the target's {SHARE_STATE_FACTOR} to the number of its brokers",
}
"""The causes that no retry removes."""


def describe_failure(group_id: str, error: KafkaError) -> str:
    """Say why a share group was not copied, and how to go on."""
    remedy = _REMEDIES.get(type(error))
    if remedy is None:
        return f"share group {group_id} was not copied: {error}"
    cause = f"{error}; " if isinstance(error, InvalidConfig) else ""
    return (
        f"share group {group_id} was not copied: {cause}{remedy}. Or leave it out with --exclude-group, and set its "
        "position with `ottla groups reset --share`, or its workers skip the waiting jobs"
    )


class QueueCopier:
    """The methods that send requests raise `KafkaError`."""

    def __init__(self, source: Side, target: Side, messages: Messages) -> None:
        self._source = source
        self._target = target
        self._messages = messages
        self._seen_settings: set[tuple[str, str, str]] = set()
        """The group, name and value of each setting that the source has had during this run."""

    async def read(self, side: Side, group_id: str) -> dict[TopicPartition, int]:
        """Return the start offsets, any of which may be `UNKNOWN`."""
        found = await side.admin.share_groups.offsets(group_id)
        return {key: UNKNOWN if one.start_offset is None else one.start_offset for key, one in found.items()}

    async def write(self, group_id: str, offsets: Mapping[TopicPartition, int]) -> list[TopicPartition]:
        """Set the start offsets and the settings on the target, and return the partitions that were further there.

        An unknown offset becomes the beginning of the partition. The default, `latest`, would skip waiting records.
        """
        current = await self.read(self._target, group_id)
        wanted = {key: max(offset, 0) for key, offset in offsets.items()}
        changed = {key: offset for key, offset in wanted.items() if current.get(key) != offset}
        if changed:
            if not current and (problem := await refused_groups(self._target, SHARE_STATE_FACTOR)):
                raise InvalidReplicationFactor(problem)  # the request would wait until its timeout
            await self._target.admin.share_groups.alter_offsets(group_id, changed)
        if not self._source.is_backup_of(self._target):  # a backup would undo later changes
            await self._copy_settings(group_id)
        return [key for key, offset in changed.items() if current.get(key, UNKNOWN) > offset]

    async def warn_of_unknown(self, group_id: str, partitions: list[TopicPartition]) -> None:
        """Say where the group starts at the beginning although it may have started later on the source."""
        topics = await topic_settings(self._source.admin, {key.topic for key in partitions}, [REQUIRED_GROUPS])
        partitions = [key for key in partitions if group_id not in required_in(topics.get(key.topic, {}))]
        if not partitions:
            return
        settings = await _settings(self._source, group_id)
        if isinstance(settings, KafkaError) or value_of(settings, "share.auto.offset.reset") != "earliest":
            self._messages.warn(
                f"the source has stored no start offset of share group {group_id} in {some(partitions)}, so all their "
                "records will be delivered; to skip older ones, use `ottla groups reset` before the workers start"
            )

    async def _copy_settings(self, group_id: str) -> None:
        """Copy the group's own settings, such as its dead letter topic. Each is set alone, as one may be refused.

        A value on the target that the source is not known to have had may be an operator's choice, so it is kept.
        """
        resource = ConfigResource.group(group_id)
        chosen = _chosen(or_raise(await _settings(self._source, group_id)))
        current = _chosen(or_raise(await _settings(self._target, group_id))) if chosen else {}
        self._seen_settings.update((group_id, *setting) for setting in chosen.items())
        refusals = []
        for name, value in sorted(chosen.items() - current.items()):
            if name in current and (group_id, name, current[name]) not in self._seen_settings:
                self._messages.warn(
                    f"share group {group_id} keeps {name}={current[name]} on the target, although the source has "
                    f"{value}; if that is not intended, change it with `ottla configs set group`"
                )
                continue
            try:
                await self._target.admin.alter_configs({resource: {name: value}})
            except InvalidConfig as error:
                refusals.append(f"the target refuses {name}={value} ({error})")
        if refusals:
            raise InvalidConfig("; ".join(refusals))


async def _settings(side: Side, group_id: str) -> dict[str, ConfigEntry] | KafkaError:
    resource = ConfigResource.group(group_id)
    return (await side.admin.describe_configs([resource]))[resource]


def _chosen(settings: Mapping[str, ConfigEntry]) -> dict[str, str]:
    return {
        name: entry.value
        for name, entry in settings.items()
        if entry.source is ConfigSource.GROUP and entry.value is not None and name.startswith(_SETTING_PREFIXES)
    }
