"""Which records a change of settings deletes: those that the old settings keep, and the new ones do not."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource, ResourceType
from ottla.client.admin.lag import measure_without_commits
from ottla.client.admin.losses import Deletion
from ottla.client.admin.sizes import leader_sizes, partitions_of
from ottla.client.admin.topic_settings import required_in, source_in, topic_settings
from ottla.client.network.metadata import TopicInfo
from ottla.client.requests.list_offsets import available_offsets
from ottla.config.required_groups import parse_groups, stored_form
from ottla.config.topic_settings import MIRROR, REQUIRED_GROUPS
from ottla.errors import KafkaError
from ottla.model import TopicPartition

_POLICY: Final = "cleanup.policy"
_MS: Final = "retention.ms"
_BYTES: Final = "retention.bytes"
_DEFAULTS: Final = {_POLICY: "delete", _MS: "604800000", _BYTES: "-1"}
"""Kafka's, for a broker that does not list what a setting falls back to."""
_UNITS_MS: Final = {"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
_PRECEDENCE: Final = (ConfigSource.TOPIC, ConfigSource.BROKER, ConfigSource.CLUSTER)
_UNLIMITED: Final = 2**63
_NO_LIMIT: Final = "-1"


def can_delete_records(setting: str) -> bool:
    """Whether some value of this topic or broker setting makes the broker delete records that it now keeps."""
    return setting.removeprefix("log.") in (*_DEFAULTS, REQUIRED_GROUPS)


class Retention(NamedTuple):
    """What a topic's settings keep of each partition."""

    age_ms: int
    size_bytes: int
    is_compacted: bool
    required_groups: frozenset[str]

    @classmethod
    def of(cls, settings: Mapping[str, str], required_groups: Iterable[str]) -> Retention:
        """Raises `ValueError` for a limit that is no number."""
        policy = settings[_POLICY]
        limits = [int(settings[name]) if "delete" in policy else -1 for name in (_MS, _BYTES)]
        age_ms, size_bytes = (_UNLIMITED if limit < 0 else limit for limit in limits)
        return cls(age_ms, size_bytes, "compact" in policy, frozenset(required_groups))

    @property
    def has_size_limit(self) -> bool:
        return self.size_bytes != _UNLIMITED


async def find_deletion(
    admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None], now_ms: int
) -> Deletion | None:
    """Return at most which records a change would delete, or None if that cannot be found out.

    None in `changes` stands for the default.
    """
    limits = [name for name, value in changes.items() if can_delete_records(name) and value != _NO_LIMIT]
    if resource.type not in (ResourceType.TOPIC, ResourceType.BROKER) or not limits:
        return {}
    try:
        topics = await topics_of(admin, resource)
        settings = await topic_settings(admin, [topic.name for topic in topics], [*_DEFAULTS, MIRROR, REQUIRED_GROUPS])
        if len(settings) < len(topics):
            return None
        alike: defaultdict[tuple[Retention, Retention], list[TopicInfo]] = defaultdict(list)
        for topic in topics:
            entries = settings[topic.name]
            if source_in(entries) is None:  # a mirror follows its source
                alike[retention_after(entries, resource, {}), retention_after(entries, resource, changes)].append(topic)
        deletion: dict[TopicPartition, range | None] = {}
        for (old, new), group in alike.items():
            deletion |= await _find_deletion(admin, group, old, new, now_ms)
    except ValueError:  # the broker refuses the change
        return {}
    except KafkaError:
        return None
    return deletion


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
    prefix = "" if resource.type is ResourceType.TOPIC else "log."
    listed = [name for name in _DEFAULTS if name in entries]
    values = {name: value_after(entries[name], resource, changes, prefix + name) for name in listed}
    groups = required_in(entries)
    if resource.type is ResourceType.TOPIC and REQUIRED_GROUPS in changes:
        groups = parse_groups(stored_form(REQUIRED_GROUPS, changes[REQUIRED_GROUPS] or ""))
    return Retention.of(_DEFAULTS | {name: value for name, value in values.items() if value is not None}, groups)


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


async def _find_deletion(
    admin: Admin, topics: Sequence[TopicInfo], old: Retention, new: Retention, now_ms: int
) -> Deletion:
    starts_compaction = new.is_compacted and not old.is_compacted
    expires_sooner = new.age_ms < old.age_ms or bool(old.required_groups - new.required_groups)
    if not (starts_compaction or expires_sooner or new.size_bytes < old.size_bytes):
        return {}
    await admin.cluster.load_topics(topic.name for topic in topics)
    rows = await measure_without_commits(admin.cluster, partitions_of(topics))
    unavailable = dict.fromkeys(row.partition for row in rows if not row.is_available)
    logs = {row.partition: row.stored for row in rows if row.stored}
    if starts_compaction:  # any record may have a successor with its key
        return {**unavailable, **logs}
    found: list[Mapping[TopicPartition, range]] = []
    if expires_sooner and new.age_ms < now_ms:
        found.append(await _find_expiring(admin, logs, old, new, now_ms))
    if new.size_bytes < old.size_bytes:
        found.append(await _find_excess(admin, logs, new.size_bytes))
    longest = {partition: max((one[partition] for one in found), key=len, default=range(0)) for partition in logs}
    return {**unavailable, **{partition: offsets for partition, offsets in longest.items() if offsets}}


async def _find_expiring(
    admin: Admin, logs: Mapping[TopicPartition, range], old: Retention, new: Retention, now_ms: int
) -> dict[TopicPartition, range]:
    """Return the offsets that a shorter `retention.ms`, or the removal of a required group, deletes."""
    partitions = list(logs)
    first = await available_offsets(admin.cluster, partitions, 0)  # compaction may have removed the start offset
    recent = await available_offsets(admin.cluster, partitions, now_ms - new.age_ms)
    kept_after = await _first_unread(admin, new.required_groups, partitions)
    kept_before = {} if new.age_ms < old.age_ms else await _first_unread(admin, old.required_groups, partitions)
    expiring = {}
    for partition, log in logs.items():
        start = max(log.start, first.get(partition, -1), kept_before.get(partition, -1))
        first_recent = recent[partition] if recent.get(partition, -1) >= 0 else log.stop
        expiring[partition] = range(start, min(log.stop, first_recent, kept_after[partition]))
    return expiring


async def _find_excess(
    admin: Admin, logs: Mapping[TopicPartition, range], limit_bytes: int
) -> dict[TopicPartition, range]:
    """Estimate the offsets that do not fit a size, as if a log's records were equally large.

    If the user may not read a log's size, none of its records is known to fit.
    """
    sizes = await leader_sizes(admin, list(logs))
    excess = {}
    for partition, log in logs.items():
        fitting = len(log) * limit_bytes // max(1, sizes.get(partition, _UNLIMITED))
        excess[partition] = range(log.start, log.stop - fitting)
    return excess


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
