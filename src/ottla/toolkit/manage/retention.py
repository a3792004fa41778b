"""Which records a change of settings deletes: those that the old settings keep, and the new ones do not.

Each forecast is an upper limit. A broker deletes whole segments, and Kafka's protocol reveals neither where they end
nor how large their records are. So if a log exceeds a size limit, any of its records may go: a million small records
can take up less room than the ten after them.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource, ResourceType
from ottla.client.admin.lag import measure_without_commits
from ottla.client.network.metadata import TopicInfo
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.config.required_groups import parse_groups, stored_form
from ottla.common.config.topic_settings import MIRROR, REQUIRED_GROUPS, TOPIC_SETTINGS
from ottla.errors import KafkaError
from ottla.model import SCHEMAS_TOPIC, IsolationLevel, TopicPartition
from ottla.toolkit.manage.backlog import find_empty
from ottla.toolkit.manage.sizes import leader_sizes, partitions_of, total
from ottla.toolkit.manage.topic_settings import required_in, source_in, topic_settings

SOON_MS: Final = 10 * 60_000
"""A record that expires within this time counts as deleted by the change, because nobody would undo it in time."""
_MAX_AHEAD_MS: Final = 60_000
"""A timestamp that is further ahead comes from a fast clock."""
_POLICY: Final = "cleanup.policy"
_MS: Final = "retention.ms"
_BYTES: Final = "retention.bytes"
_LAG: Final = "min.compaction.lag.ms"
_DEFAULTS: Final = {_POLICY: "delete", _MS: "604800000", _BYTES: "-1", _LAG: "0"}
"""Kafka's, for a broker that does not list what a setting falls back to."""
_BROKER_NAMES: Final = {name: TOPIC_SETTINGS[name].synonyms[0].name for name in _DEFAULTS}
_UNITS_MS: Final = {"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
_PRECEDENCE: Final = (ConfigSource.TOPIC, ConfigSource.BROKER, ConfigSource.CLUSTER)
_UNLIMITED: Final = 2**63
_NO_LIMIT: Final = "-1"


def can_delete_records(setting: str) -> bool:
    """Whether some value of this topic or broker setting makes the broker delete records that it now keeps."""
    return setting in (*_DEFAULTS, *_BROKER_NAMES.values(), REQUIRED_GROUPS)


class Retention(NamedTuple):
    """What a topic's settings keep of each partition."""

    age_ms: int
    size_bytes: int
    compaction_lag_ms: int
    """How long a record is safe from compaction. Without compaction, that time is unlimited."""
    required_groups: frozenset[str]
    spared_groups: frozenset[str]
    """The groups whose unread records the size limit spares. Only a limit that the topic inherits does that."""

    @classmethod
    def of(cls, settings: Mapping[str, str], required_groups: Iterable[str], *, has_own_size: bool) -> Retention:
        """Raises `ValueError` for a limit that is no number."""
        policy, groups = settings[_POLICY], frozenset(required_groups)
        limits = [int(settings[name]) if "delete" in policy else -1 for name in (_MS, _BYTES)]
        age_ms, size_bytes = (_UNLIMITED if limit < 0 else limit for limit in limits)
        lag_ms = int(settings[_LAG]) if "compact" in policy else _UNLIMITED
        return cls(age_ms, size_bytes, lag_ms, groups, frozenset() if has_own_size else groups)


@dataclass
class Forecast:
    """What a change deletes at most."""

    offsets: dict[TopicPartition, range | None] = field(default_factory=dict)
    """Only the partitions that may lose records. None stands for an unavailable one."""
    has_expiring: bool = False
    """Whether some of these records go because of their age."""
    excess_bytes: int | None = 0
    """By how much the logs exceed a new size limit, or None if a size is unknown."""

    def add(self, deletion: Mapping[TopicPartition, range]) -> None:
        for partition, offsets in deletion.items():
            known = self.offsets.get(partition) or offsets
            self.offsets[partition] = range(min(known.start, offsets.start), max(known.stop, offsets.stop))


async def find_deletion(
    admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None], now_ms: int
) -> Forecast | None:
    """Return at most which records a change would delete, or None if that cannot be found out.

    None in `changes` stands for the default.
    """
    limits = [name for name, value in changes.items() if can_delete_records(name) and value != _NO_LIMIT]
    if resource.type not in (ResourceType.TOPIC, ResourceType.BROKER) or not limits:
        return Forecast()
    try:
        topics = await topics_of(admin, resource)
        settings = await topic_settings(admin, [topic.name for topic in topics], [*_DEFAULTS, MIRROR, REQUIRED_GROUPS])
        if len(settings) < len(topics):
            return None
        alike: defaultdict[tuple[Retention, Retention], list[TopicInfo]] = defaultdict(list)
        for topic in topics:
            entries = settings[topic.name]
            if source_in(entries) is not None:  # a mirror follows its source
                continue
            old, new = retention_after(entries, resource, {}), retention_after(entries, resource, changes)
            if topic.name == SCHEMAS_TOPIC:  # the registry asks for compaction, which deletes nothing that it needs
                new = new._replace(compaction_lag_ms=old.compaction_lag_ms)
            alike[old, new].append(topic)
        forecast = Forecast()
        for (old, new), group in alike.items():
            await _add_deletion(admin, forecast, group, old, new, now_ms)
    except ValueError:  # the broker refuses the change
        return Forecast()
    except KafkaError:
        return None
    return forecast


async def topics_of(admin: Admin, resource: ConfigResource) -> Sequence[TopicInfo]:
    """Return the topics that the settings of a topic or a broker can affect."""
    if resource.type is ResourceType.BROKER:
        return await admin.list_topics()
    found = (await admin.describe_topics([resource.name])).values()
    return [topic for topic in found if isinstance(topic, TopicInfo)]


def retention_after(
    entries: Mapping[str, ConfigEntry], resource: ConfigResource, changes: Mapping[str, str | None]
) -> Retention:
    """Return what a topic with these settings keeps once the resource is changed. Raises as `Retention.of`."""
    values = {}
    for name in _DEFAULTS.keys() & entries.keys():
        changed_name = name if resource.type is ResourceType.TOPIC else _BROKER_NAMES[name]
        values[name] = value_after(entries[name], resource, changes, changed_name)
    groups = required_in(entries)
    if resource.type is ResourceType.TOPIC and REQUIRED_GROUPS in changes:
        groups = parse_groups(stored_form(REQUIRED_GROUPS, changes[REQUIRED_GROUPS] or ""))
    has_own_size = _BYTES in entries and entries[_BYTES].source is ConfigSource.TOPIC
    if resource.type is ResourceType.TOPIC and _BYTES in changes:
        has_own_size = changes[_BYTES] is not None
    known = {name: value for name, value in values.items() if value is not None}
    return Retention.of(_DEFAULTS | known, groups, has_own_size=has_own_size)


def value_after(
    entry: ConfigEntry, resource: ConfigResource, changes: Mapping[str, str | None], changed_name: str
) -> str | None:
    """Return a setting's value once the change has replaced one of the sources that it falls back to.

    `changed_name` is what the resource calls the setting, such as `log.retention.ms` for a topic's `retention.ms`.
    """
    if resource.type is ResourceType.TOPIC:
        changed_source = ConfigSource.TOPIC
    else:
        changed_source = ConfigSource.BROKER if resource.name else ConfigSource.CLUSTER
    if changed_name not in changes:
        return entry.value
    sources = [one for one in entry.synonyms or [(entry.name, entry.value, entry.source)] if one[2] != changed_source]
    sources.append((changed_name, changes[changed_name], changed_source))
    sources.sort(key=lambda one: _PRECEDENCE.index(one[2]) if one[2] in _PRECEDENCE else len(_PRECEDENCE))
    for name, value, _ in sources:
        if value is not None:
            return str(int(value) * _UNITS_MS[name]) if name in _UNITS_MS else value
    return None


async def _add_deletion(
    admin: Admin, forecast: Forecast, topics: Sequence[TopicInfo], old: Retention, new: Retention, now_ms: int
) -> None:
    compacts_sooner = new.compaction_lag_ms < old.compaction_lag_ms
    expires_sooner = new.age_ms < old.age_ms or bool(old.required_groups - new.required_groups)
    spares_fewer = new.size_bytes != _UNLIMITED and bool(old.spared_groups - new.spared_groups)
    shrinks = new.size_bytes < old.size_bytes or spares_fewer
    if not (compacts_sooner or expires_sooner or shrinks):
        return
    await admin.cluster.load_topics(topic.name for topic in topics)
    rows = await measure_without_commits(admin.cluster, partitions_of(topics))
    forecast.offsets |= dict.fromkeys(row.partition for row in rows if not row.is_available)
    logs = {row.partition: row.stored for row in rows if row.stored}
    if compacts_sooner:  # any record may have a successor with its key
        forecast.add(logs)
        return
    if expires_sooner and new.age_ms < now_ms and (expiring := await _find_expiring(admin, logs, old, new, now_ms)):
        forecast.add(expiring)
        forecast.has_expiring = True
    if shrinks:
        await _add_excess(admin, forecast, logs, new)


async def _find_expiring(
    admin: Admin, logs: Mapping[TopicPartition, range], old: Retention, new: Retention, now_ms: int
) -> dict[TopicPartition, range]:
    """Return the offsets that a shorter `retention.ms`, or the removal of a required group, soon deletes.

    They begin at the start of the log, because a search by time does not find the records that have no timestamp.
    """
    partitions = list(logs)
    recent = await available_offsets(admin.cluster, partitions, now_ms + SOON_MS - new.age_ms)
    future = await available_offsets(admin.cluster, partitions, now_ms + _MAX_AHEAD_MS + 1)
    kept_after = await _first_unread(admin, new.required_groups, partitions)
    kept_before = {} if new.age_ms < old.age_ms else await _first_unread(admin, old.required_groups, partitions)
    expiring = {}
    for partition, log in logs.items():
        start = max(log.start, kept_before.get(partition, -1))
        first_recent = recent.get(partition, -1)
        # A broker judges a segment with a record from the future by the age of its file, which no request reveals.
        has_fast_clock = future.get(partition, -1) >= 0
        if first_recent < 0 or has_fast_clock:
            first_recent = log.stop
        if offsets := range(start, min(log.stop, first_recent, kept_after[partition])):
            expiring[partition] = offsets
    # Where no expiring record has a timestamp, compaction may have left none at all. Only a fetch can tell.
    first_timed = await available_offsets(admin.cluster, expiring, 0)
    unsure = {key: offsets for key, offsets in expiring.items() if first_timed.get(key, -1) not in offsets}
    empty = await find_empty(admin, unsure, IsolationLevel.READ_UNCOMMITTED)
    return {key: offsets for key, offsets in expiring.items() if key not in empty}


async def _add_excess(admin: Admin, forecast: Forecast, logs: Mapping[TopicPartition, range], new: Retention) -> None:
    """Add the logs that exceed the size limit. If the user may not read a log's size, it is not known to fit."""
    sizes = await leader_sizes(admin, list(logs))
    kept = await _first_unread(admin, new.spared_groups, list(logs))
    for partition, log in logs.items():
        excess_bytes = sizes[partition] - new.size_bytes if partition in sizes else None
        offsets = range(log.start, min(log.stop, kept[partition]))
        if offsets and (excess_bytes is None or excess_bytes > 0):
            forecast.add({partition: offsets})
            forecast.excess_bytes = total([forecast.excess_bytes, excess_bytes])


async def _first_unread(
    admin: Admin, groups: Iterable[str], partitions: Sequence[TopicPartition]
) -> dict[TopicPartition, int]:
    """Return each partition's lowest offset that one of the groups has not read, or `_UNLIMITED` if there is none."""
    offsets = dict.fromkeys(partitions, _UNLIMITED)
    for group in groups:
        for row in await admin.groups.lag(group, partitions):
            if row.partition in offsets and row.lag != 0:
                offsets[row.partition] = min(offsets[row.partition], row.committed or 0)
    return offsets
