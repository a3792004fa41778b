"""Pairs the topics of the source with those of the target, and refuses clusters that do not belong together."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ottla.client.admin.configs import ConfigEntry
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.mirror_mark import COPYING, MirrorMark
from ottla.common.config.topic_settings import FORMAT, JAFKA_FORMAT, MIRROR
from ottla.common.config.values import INT64_MAX, ConfigError
from ottla.common.inputs.wording import some
from ottla.common.protocol.mirror import ChangedTopic
from ottla.errors import KafkaError, NetworkException, UnknownTopicOrPartition
from ottla.model import TopicId, TopicPartition, format_uuid
from ottla.toolkit.mirror.model import MirrorError, Selection, SourceUnreachable
from ottla.toolkit.mirror.side import Side

COPY_AGAIN: Final = (
    "it may be the only copy of some records, so save those before you delete it on the target to copy the topic again"
)
_POLICY: Final = "cleanup.policy"
_DELETE_RETENTION: Final = "delete.retention.ms"


class Mirror(NamedTuple):
    """A mirrored topic of the target. `setting` is its mark as stored."""

    topic: TopicInfo
    mark: MirrorMark
    setting: str

    @property
    def partitions(self) -> dict[TopicPartition, TopicId]:
        return {TopicPartition(self.topic.name, one.partition): self.topic.topic_id for one in self.topic.partitions}

    def change(self, mark: MirrorMark | None, partitions: int = 0) -> ChangedTopic:
        """Return the change that replaces or removes the mark."""
        text = None if mark is None else mark.format()
        return ChangedTopic(topic_id=self.topic.topic_id, expected_mark=self.setting, mark=text, partitions=partitions)


class Original(NamedTuple):
    """A topic of the source. `delete_retention_ms` is None unless it is compacted."""

    topic: TopicInfo
    delete_retention_ms: int | None

    def accepting_compaction(self) -> Original:
        """Return it as if its tombstones were kept forever, so that none can seem to have been missed."""
        return self if self.delete_retention_ms is None else self._replace(delete_retention_ms=INT64_MAX)


class Conflict(NamedTuple):
    """A topic of the source, and the target's ordinary topic of that name."""

    original: TopicInfo
    topic: TopicInfo


@dataclass(slots=True)
class Survey:
    """The selected topics, by name.

    Attributes:
        mirrors: The target's mirrors.
        originals: The source's topics that can be copied, whether or not they have a mirror yet.
        conflicts: The source's topics that exist on the target as ordinary topics.
        problems: Why a mirror cannot be continued, or another topic cannot be copied.
        source_topics: All of those that the source has.
        unmatched: A message for each `--topic` that matches no topic of either cluster.
    """

    mirrors: dict[str, Mirror]
    originals: dict[str, Original] = field(default_factory=dict)
    conflicts: dict[str, Conflict] = field(default_factory=dict)
    problems: dict[str, str] = field(default_factory=dict)
    source_topics: dict[str, TopicInfo] = field(default_factory=dict)
    unmatched: dict[str, str] = field(default_factory=dict)

    @property
    def new(self) -> list[Original]:
        return [original for name, original in self.originals.items() if name not in self.mirrors]

    @property
    def copying(self) -> dict[str, Mirror]:
        """The mirrors that are not being promoted."""
        return {name: mirror for name, mirror in self.mirrors.items() if mirror.mark.state == COPYING}

    def check_not_promoted(self) -> None:
        """Refuse a target that seems to be in use, before anything is copied over its offsets and ACLs."""
        if self.copying:
            return
        if self.mirrors:
            raise MirrorError("the target is being promoted; if that was interrupted, run `ottla mirror promote` again")
        if self.conflicts:
            raise MirrorError(
                f"the target already has {some(self.conflicts)}, not as mirrors: it was promoted, or source and target "
                "are swapped. Otherwise leave these topics out with --exclude-topic, or delete those that hold no "
                "records there; a promoted topic has the only copy of its new ones"
            )


def check_selection(survey: Survey, selection: Selection) -> None:
    """Raise `MirrorError` if a topic that is named in full does not exist."""
    known = {*survey.originals, *survey.conflicts, *survey.problems}
    if missing := [name for name in selection.missing_topics(known) if selection.has_topic(name)]:
        raise MirrorError(f"the source has no topic {some(missing)} that this user can see and that can be mirrored")


async def check_target(target: Side) -> None:
    """Raise `MirrorError` unless the target can hold mirrors."""
    if await target.next_producer_id() is None:
        raise MirrorError(
            f"the target {target.address} cannot hold mirrors: it is a Kafka or an older Ottla. -b names the Ottla "
            "that receives the copy, and --source the cluster that is copied"
        )


async def read_mirrors(target: Side) -> tuple[dict[str, TopicInfo], dict[str, Mirror]]:
    """Return all topics of the target, and the mirrors among them."""
    topics = await target.refresh()
    mirrors = {}
    for name, settings in (await target.topic_settings(list(topics), [MIRROR])).items():
        if isinstance(settings, UnknownTopicOrPartition):
            del topics[name]
        elif isinstance(settings, KafkaError):
            raise type(settings)(f"the settings of {name} on the target cannot be read: {settings}")
        elif text := value_of(settings, MIRROR):
            try:
                mirrors[name] = Mirror(topics[name], MirrorMark.parse(text), text)
            except ConfigError as error:
                raise MirrorError(f"{name}: {error}") from None
    return topics, mirrors


async def reach_source(source: Side) -> dict[str, TopicInfo]:
    """Return the source's topics. Errors name the source, because the target's look the same."""
    try:
        return await source.refresh()
    except NetworkException as error:
        raise SourceUnreachable(f"cannot reach the source: {error}") from None
    except KafkaError as error:
        raise type(error)(f"the source {source.address} refuses the mirror: {error}") from None


async def take_survey(source: Side, target: Side, selection: Selection) -> Survey:
    """Read the topics of both clusters. Raises `MirrorError` if this source must not be copied into this target."""
    existing, mirrors = await read_mirrors(target)  # first, so that the source has the original of each
    topics = await reach_source(source)
    if source.is_backup_of(target):
        await _check_backup(source, selection)
    _check_one_source(source, mirrors)
    survey = Survey({name: mirror for name, mirror in mirrors.items() if selection.has_topic(name)})
    selected = [name for name in topics if selection.has_topic(name)]
    survey.source_topics = {name: topics[name] for name in selected}
    for pattern in selection.unmatched({*topics, *existing}):
        survey.unmatched[pattern] = f"--topic {pattern} matches no topic of the source that this user can see"
    described = await source.topic_settings(selected, [_POLICY, _DELETE_RETENTION, FORMAT, MIRROR])
    for name, settings in described.items():
        if isinstance(settings, KafkaError):
            survey.problems[name] = f"its settings on the source cannot be read: {settings}"
        elif _source_of(settings) == target.cluster_id:
            raise MirrorError(f"source and target are swapped: {name} on {source.address} mirrors {target.address}")
        elif name in existing and name not in mirrors:
            survey.conflicts[name] = Conflict(topics[name], existing[name])
        elif problem := _problem(topics[name], settings, mirrors.get(name)):
            survey.problems[name] = problem
        else:
            is_compacted = "compact" in value_of(settings, _POLICY)
            retention_ms = int(value_of(settings, _DELETE_RETENTION) or 0) if is_compacted else None
            survey.originals[name] = Original(topics[name], retention_ms)
    for name in survey.mirrors.keys() - topics.keys():
        survey.problems[name] = "the source has deleted the topic, or hides it from this user; the copy is kept"
    return survey


async def _check_backup(source: Side, selection: Selection) -> None:
    if not await source.is_read_only():
        raise MirrorError(
            f"source and target have the same cluster id, {source.cluster_id}. A mirror needs another cluster, which "
            "did not start from a copy of the source's directory, or a backup under `ottla serve --read-only`"
        )
    if not selection.topics:  # it would also bring back those that were deleted on purpose
        raise MirrorError(f"{source.address} serves a backup of the target; name the topics to restore with --topic")


def _check_one_source(source: Side, mirrors: Mapping[str, Mirror]) -> None:
    for name, mirror in mirrors.items():
        if mirror.mark.cluster_id != source.cluster_id:
            raise MirrorError(
                f"{name} on the target mirrors the cluster {mirror.mark.cluster_id} at {mirror.mark.address}, but "
                f"{source.address} is the cluster {source.cluster_id}. A target has one source: promote its mirrors "
                "first, or use another target"
            )


def _problem(topic: TopicInfo, settings: Mapping[str, ConfigEntry], mirror: Mirror | None) -> str | None:
    if mirror is not None and mirror.mark.topic_id != format_uuid(topic.topic_id):
        return f"the source has deleted the topic and created it again; the copy of the old one is kept; {COPY_AGAIN}"
    if mirror is not None and len(mirror.topic.partitions) > len(topic.partitions):
        return f"the source has fewer partitions than the copy, which is kept; {COPY_AGAIN}"
    if value_of(settings, FORMAT) == JAFKA_FORMAT:
        return "a topic in Jafka's format cannot be mirrored; leave it out with --exclude-topic"
    return None


def _source_of(settings: Mapping[str, ConfigEntry]) -> str | None:
    try:
        return MirrorMark.parse(value_of(settings, MIRROR)).cluster_id
    except ConfigError:
        return None


def value_of(settings: Mapping[str, ConfigEntry], name: str) -> str:
    return (settings[name].value or "") if name in settings else ""
