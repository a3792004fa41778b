"""The temporary settings under which a topic is compacted at once, and the way back to its own.

A killed command leaves the temporary settings behind, and the next run may be on another host. So the cluster stores
all that is needed to restore the topic. An unusual `max.compaction.lag.ms` marks the settings as temporary. If they
replace values of the topic's own, those are first saved in the metadata of a committed offset, which Kafka has too.

The copier would overwrite these settings on a mirror, so a mirror gets one setting of Ottla's instead.
"""

from __future__ import annotations

import json
from collections.abc import Mapping

from ottla.cli.common.output import Refused, say
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.admin.controller import only
from ottla.client.group.offsets import OffsetAndMetadata
from ottla.config.erasure_mark import GROUP_PREFIX, MAX_LAG, MIN_LAG, NAMES, NOTHING_SAVED, OWN_SAVED, is_temporary
from ottla.config.topic_settings import EAGER_COMPACTION
from ottla.errors import GroupAuthorizationFailed, GroupIdNotFound, InvalidConfig
from ottla.model import TopicPartition


class TemporarySettings:
    """Each method can be repeated, and raises `KafkaError` or `Refused`."""

    def __init__(self, admin: Admin, topic: str) -> None:
        self._admin = admin
        self._resource = ConfigResource.topic(topic)
        self._group = GROUP_PREFIX + topic
        self._partition = TopicPartition(topic, 0)
        self._own: dict[str, str] | None = None
        """The topic's own values, once this run has replaced them or found them replaced."""

    async def read(self) -> Mapping[str, ConfigEntry]:
        """Return the topic's effective settings."""
        return only(await self._admin.describe_configs([self._resource]))

    async def apply(self) -> None:
        """Have an ordinary topic compacted at once."""
        settings = await self.read()
        current = _overrides(settings)
        if is_temporary(current):
            await self._recall(current)
            return
        if current:
            await self._save(current)
        self._own = current
        await self._alter(OWN_SAVED if current else NOTHING_SAVED)
        _mention_early_removal(settings)

    async def apply_to_mirror(self) -> None:
        """Have a mirror compacted at once."""
        settings = await self.read()
        if EAGER_COMPACTION not in settings:
            try:
                await self._alter({EAGER_COMPACTION: "true"})
            except InvalidConfig as error:
                raise Refused(f"erasing on a standby needs a broker later than 0.9.0: {error}") from None
            _mention_early_removal(settings)

    async def restore(self, *, is_mirror: bool) -> None:
        """Undo this run's changes or an earlier run's. A value that an operator has changed since then is kept."""
        settings = await self.read()
        if EAGER_COMPACTION in settings:
            await self._alter({EAGER_COMPACTION: None})
        if is_mirror:  # its other settings are the copier's to change
            return
        current = _overrides(settings)
        if is_temporary(current):
            await self._recall(current)
        if (own := self._own) is None:
            return
        # Kafka describes a change a little later than it makes it, so a value that looks restored is restored too.
        names = [name for name in NAMES if current.get(name) in (NOTHING_SAVED[name], OWN_SAVED[name], own.get(name))]
        await self._alter({name: own.get(name) for name in names})
        error = (await self._admin.groups.delete([self._group]))[self._group] if own else None
        if error is not None and not isinstance(error, GroupIdNotFound):  # a concurrent run may have deleted it
            say(f"group {self._group!r} is no longer needed, but could not be deleted")

    async def _alter(self, changes: Mapping[str, str | None]) -> None:
        only(await self._admin.alter_configs({self._resource: changes}))

    async def _save(self, own: Mapping[str, str]) -> None:
        saved = OffsetAndMetadata(0, metadata=json.dumps(own))
        try:
            only(await self._admin.groups.commit(self._group, {self._partition: saved}))
        except GroupAuthorizationFailed:
            raise Refused(
                f"saving the topic's own compaction settings needs the Read permission on group {self._group!r}"
            ) from None

    async def _recall(self, current: Mapping[str, str]) -> None:
        """Find the values that another run has replaced."""
        if self._own is not None:
            return
        if current[MAX_LAG] == NOTHING_SAVED[MAX_LAG]:
            self._own = {}
            return
        committed = await self._admin.groups.committed(self._group, [self._partition])
        try:
            self._own = dict(json.loads(committed[self._partition].metadata))
        except (KeyError, TypeError, ValueError):
            raise Refused(
                f"an interrupted erasure has replaced the topic's own settings, and group {self._group!r} no longer "
                f"has them; set or unset {', '.join(NAMES)} with `ottla configs`, and run this again"
            ) from None


def _mention_early_removal(settings: Mapping[str, ConfigEntry]) -> None:
    if MIN_LAG in settings and settings[MIN_LAG].value != "0":
        say(f"{MIN_LAG} is suspended, so the replaced values of other keys are removed early too")


def _overrides(settings: Mapping[str, ConfigEntry]) -> dict[str, str]:
    entries = (entry for entry in settings.values() if entry.name in NAMES)
    return {entry.name: entry.value for entry in entries if entry.source is ConfigSource.TOPIC and entry.value}
