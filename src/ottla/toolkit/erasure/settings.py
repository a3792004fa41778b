"""The temporary settings under which a topic is compacted at once, and the way back to its own.

A killed command leaves the temporary settings behind, and the next run may be on another host. So the cluster stores
all that is needed to restore the topic. An unusual `max.compaction.lag.ms` marks the settings as temporary. If they
replace values of the topic's own, those are first saved in the metadata of a committed offset, which Kafka has too.
That offset is -1, which means none, so that the group has no lag to raise an alert.

The copier would overwrite these settings on a mirror, so a mirror gets one setting of Ottla's instead.
"""

import json
from collections.abc import Mapping

from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.admin.controller import only
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.offsets import OffsetAndMetadata, fetch_offsets
from ottla.common.config.erasure_mark import (
    GROUP_PREFIX,
    JITTER,
    MAX_LAG,
    MIN_LAG,
    NAMES,
    NO_JITTER,
    NOTHING_SAVED,
    OWN_SAVED,
    is_temporary,
    temporary_names,
)
from ottla.common.config.topic_settings import EAGER_COMPACTION
from ottla.errors import GroupAuthorizationFailed, GroupIdNotFound, InvalidConfig, InvalidRequest, PolicyViolation
from ottla.model import NO_OFFSET, TopicPartition
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.reporting import Reporter


class SettingsForbidden(Refused):
    """The cluster does not let the topic have the temporary settings, as is common on managed services."""


class TemporarySettings:
    """Each method can be repeated, and raises `KafkaError` or `Refused`."""

    def __init__(self, side: Side, topic: str, reporter: Reporter) -> None:
        self._reporter = reporter
        self._admin = side.admin
        self._cluster = side.cluster
        self._resource = ConfigResource.topic(topic)
        self._group = GROUP_PREFIX + topic
        """Its offset expires like any other, so the saved settings last for a week by default."""
        self._partition = TopicPartition(topic, 0)
        self._own: dict[str, str] | None = None
        """The topic's own values, once this run has replaced them or found them replaced."""
        self._replaced_names: tuple[str, ...] = ()

    async def read(self) -> Mapping[str, ConfigEntry]:
        """Return the topic's effective settings."""
        return only(await self._admin.describe_configs([self._resource]))

    async def mention_early_removal(self) -> None:
        """Say so if the temporary settings will override a minimum lag."""
        entry = (await self.read()).get(MIN_LAG)
        if entry is not None and entry.value != "0":
            self._reporter.say(f"suspending {MIN_LAG}, so the replaced values of other keys are removed early too")

    async def apply(self) -> None:
        """Have an ordinary topic compacted at once. After `SettingsForbidden`, the topic is unchanged."""
        settings = await self.read()
        current = _overrides(settings)
        if is_temporary(current):
            await self._recall(current)
            return
        if JITTER not in settings or settings[JITTER].value in ("0", None):
            await self._replace(NAMES, current)
            return
        try:
            await self._replace((*NAMES, JITTER), current)
        except Refused as error:  # the erasure also works with the jitter
            await self._replace(NAMES, current)
            self._reporter.warn(
                f"cannot suspend {JITTER}, so Kafka may start a segment for each batch until this ends: {error}"
            )

    async def _replace(self, names: tuple[str, ...], current: Mapping[str, str]) -> None:
        """Save the topic's own values of these settings, and set the temporary ones."""
        own = {name: current[name] for name in names if name in current}
        if own:
            await self._save(own)
        temporary = {**(OWN_SAVED if own else NOTHING_SAVED), JITTER: NO_JITTER}
        self._own, self._replaced_names = own, names  # first, because a change that times out may take effect
        try:
            await self._alter({name: temporary[name] for name in names})
        except (PolicyViolation, InvalidConfig, InvalidRequest) as error:
            if own:
                await self._delete_group()
            self._own = None
            raise SettingsForbidden(f"the cluster refuses the temporary settings: {describe_error(error)}") from None

    async def apply_to_mirror(self) -> None:
        """Have a mirror compacted at once. Repeat it, because the copier removes the setting."""
        if EAGER_COMPACTION not in await self.read():
            await self._alter({EAGER_COMPACTION: "true"})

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
        if (own := self._own) is not None:
            # Kafka describes a change a little after it makes it, so a value that looks restored is restored too.
            names = [one for one in self._replaced_names if current.get(one) in (*_temporary_values(one), own.get(one))]
            await self._alter({name: own.get(name) for name in names})
        if own or (own is None and current):  # an earlier run may have been killed just before this step
            await self._delete_group()

    async def _delete_group(self) -> None:
        error = (await self._admin.groups.delete([self._group], return_errors=True))[self._group]
        if self._own and error is not None and not isinstance(error, GroupIdNotFound):
            self._reporter.say(f"group {self._group!r} is no longer needed, but could not be deleted")

    async def _alter(self, changes: Mapping[str, str | None]) -> None:
        await self._admin.alter_configs({self._resource: changes})

    async def _save(self, own: Mapping[str, str]) -> None:
        saved = OffsetAndMetadata(NO_OFFSET, metadata=json.dumps(own))
        try:
            await self._admin.groups.commit(self._group, {self._partition: saved})
        except GroupAuthorizationFailed:
            raise Refused(
                f"saving the topic's own compaction settings needs the Read permission on group {self._group!r}"
            ) from None

    async def _recall(self, current: Mapping[str, str]) -> None:
        """Find the values that another run has replaced."""
        if self._own is not None:
            return
        self._replaced_names = temporary_names(current)
        if current[MAX_LAG] == NOTHING_SAVED[MAX_LAG]:
            self._own = {}
            return
        link = CoordinatorLink(self._cluster, self._group)
        committed = await fetch_offsets(link, [self._partition], require_stable=False)
        try:
            self._own = dict(json.loads(committed[self._partition].metadata))
        except KeyError, TypeError, ValueError:
            raise Refused(
                f"an interrupted erasure has replaced the topic's own settings, and group {self._group!r} no longer "
                f"has them; set or unset {', '.join(self._replaced_names)} with `ottla configs`, and run this again"
            ) from None


def _temporary_values(name: str) -> tuple[str, ...]:
    return (NO_JITTER,) if name == JITTER else (NOTHING_SAVED[name], OWN_SAVED[name])


def _overrides(settings: Mapping[str, ConfigEntry]) -> dict[str, str]:
    entries = (entry for entry in settings.values() if entry.name in (*NAMES, JITTER))
    return {entry.name: entry.value for entry in entries if entry.source is ConfigSource.TOPIC and entry.value}
