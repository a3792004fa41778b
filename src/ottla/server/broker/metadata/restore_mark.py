"""`RestoreMark`: the line between what happened before the latest restore and what has happened since.

A client that outlives a restore remembers positions, records and schema ids that the broker has lost. The coordinators
and the registry compare their own state with the mark to shut such a client out. The mark is never cleared, so work
that a crash interrupts is finished by the next load, and finished work is not repeated.
"""

from typing import Final, NamedTuple

from ottla.common.config.resource_type import ResourceType
from ottla.common.system.pauses import Pause
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import MetadataRecord

NO_BROKER: Final = "-1"
"""The mark is stored as settings of this node id, which no request can change. Kafka and older releases ignore them."""
_SETTINGS: Final = ("ottla.restore.time.ms", "ottla.restore.producer.id", "ottla.restore.group.epoch")
"""In the order of the mark's fields."""
_PAUSES: Final = "ottla.restore.pauses"
_PAUSED_SINCE: Final = "ottla.restore.paused.since.ms"
"""The start of a pause that no broker has ended yet."""


class RestoreMark(NamedTuple):
    """All fields are 0 in a cluster that was never restored.

    Attributes:
        time_ms: When the restore took effect. The registry leaves a gap in its ids whenever this changes.
        first_producer_id: The lowest producer id since the restore.
        first_group_epoch: The lowest leader epoch of `__consumer_offsets` since the restore.
    """

    time_ms: int = 0
    first_producer_id: int = 0
    first_group_epoch: int = 0

    def fences(self, producer_id: int) -> bool:
        """Return whether a producer id is from before the restore, so that no transaction may use it."""
        return 0 <= producer_id < self.first_producer_id

    def records(self) -> list[MetadataRecord]:
        """Return the records that store the mark. They must be appended as one batch."""
        return config_records(ResourceType.BROKER, NO_BROKER, dict(zip(_SETTINGS, map(str, self), strict=True)))


_NEVER_RESTORED: Final = RestoreMark()


def read_restore_mark(view: MetadataView) -> RestoreMark:
    stored = view.configs(ResourceType.BROKER, NO_BROKER)
    if not stored:
        return _NEVER_RESTORED
    return RestoreMark(*(int(stored.get(name, 0)) for name in _SETTINGS))


def read_pauses(view: MetadataView) -> list[Pause]:
    """Return the time from each restored backup to its first start, oldest first."""
    stored = view.configs(ResourceType.BROKER, NO_BROKER).get(_PAUSES, "")
    return [Pause._make(map(int, one.split("-"))) for one in stored.split()]


def begin_pause(view: MetadataView, since_ms: int) -> list[MetadataRecord]:
    """Return the records that keep the data from ageing between `since_ms` and the next start of a broker."""
    if _PAUSED_SINCE in view.configs(ResourceType.BROKER, NO_BROKER):
        return []  # as in the export of a restored cluster that has not run yet
    return config_records(ResourceType.BROKER, NO_BROKER, {_PAUSED_SINCE: str(since_ms)})


def decide_end_of_pause(view: MetadataView, now_ms: int) -> Decision[None]:
    """End the pause that has begun, if any. It replaces the pause of a first start that has crashed."""
    since_ms = view.configs(ResourceType.BROKER, NO_BROKER).get(_PAUSED_SINCE)
    if since_ms is None:
        return Decision((), None)
    pause = Pause(min(int(since_ms), now_ms), now_ms)
    earlier = [one for one in read_pauses(view) if one.start_ms < pause.start_ms]
    text = " ".join(f"{one.start_ms}-{one.end_ms}" for one in [*earlier, pause])
    return Decision(config_records(ResourceType.BROKER, NO_BROKER, {_PAUSES: text, _PAUSED_SINCE: None}), None)


def decide_schema_id_gap(view: MetadataView, now_ms: int) -> Decision[None]:
    """Mark only the schemas as restored, for a promotion. A mirror copies neither members nor transactional ids."""
    return Decision(read_restore_mark(view)._replace(time_ms=now_ms).records(), None)
