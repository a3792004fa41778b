"""The group settings that govern delivery."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ottla.common.config.group_settings import DEAD_LETTER_TOPIC
from ottla.common.config.resource_type import ResourceType
from ottla.model import IsolationLevel
from ottla.server.broker.groups.group_settings import SHARE_VERSION, LiveGroupSettings
from ottla.server.broker.metadata.image import MetadataView

DEAD_LETTER_LEVEL: Final = 2


class Rules(NamedTuple):
    lock_ms: int
    delivery_limit: int
    max_locks: int
    may_renew: bool
    isolation: IsolationLevel
    offset_reset: str
    dead_letter_topic: str
    copies_dead_letters: bool


class GroupRules:
    """One group's rules, parsed again when its settings change. The broker's defaults for them are static."""

    def __init__(self, group_id: str, view: MetadataView, settings: LiveGroupSettings) -> None:
        self._group_id = group_id
        self._view = view
        self._settings = settings
        self._source: tuple[Mapping[str, str], int] = ({}, -1)
        self._rules: Rules

    def current(self) -> Rules:
        configs, level = (
            self._view.configs(ResourceType.GROUP, self._group_id),
            self._view.features.get(SHARE_VERSION, 0),
        )
        if (configs, level) != self._source:
            self._source, self._rules = (dict(configs), level), self._parse(level)
        return self._rules

    def _parse(self, level: int) -> Rules:
        settings, group_id = self._settings, self._group_id
        return Rules(
            lock_ms=settings.integer(group_id, "share.record.lock.duration.ms"),
            delivery_limit=settings.integer(group_id, "share.delivery.count.limit"),
            max_locks=settings.integer(group_id, "share.partition.max.record.locks"),
            may_renew=settings.text(group_id, "share.renew.acknowledge.enable").lower() == "true",
            isolation=IsolationLevel[settings.text(group_id, "share.isolation.level").upper()],
            offset_reset=settings.text(group_id, "share.auto.offset.reset"),
            dead_letter_topic=settings.text(group_id, DEAD_LETTER_TOPIC) if level >= DEAD_LETTER_LEVEL else "",
            copies_dead_letters=settings.text(group_id, "errors.deadletterqueue.copy.record.enable").lower() == "true",
        )
