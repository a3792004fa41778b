"""Changes to mirrored topics: their marks and their partition counts. See `docs/design/mirror.md`."""

from collections.abc import Sequence
from typing import NamedTuple

from ottla.common.config.mirror_mark import COPYING, PROMOTING, MirrorMark
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import MIRROR
from ottla.common.config.values import ConfigError
from ottla.errors import InvalidConfig, InvalidRequest, InvalidUpdateVersion, UnknownTopicId
from ottla.model import TopicId
from ottla.server.broker.metadata.create_partitions import GrownTopic, decide_create_partitions
from ottla.server.broker.metadata.create_topics import config_records
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.records import MetadataRecord


class MirrorChange(NamedTuple):
    """Replaces a topic's mark, or removes it if `mark` is None. The topic grows if it has fewer than `partitions`."""

    topic_id: TopicId
    expected_mark: str
    mark: str | None
    partitions: int


def decide_mirror_changes(
    view: MetadataView, changes: Sequence[MirrorChange], *, directory_id: bytes, is_closed: bool
) -> Decision[list[str]]:
    """Return the records of all changes, and the names of their topics.

    Raises:
        InvalidUpdateVersion: A topic's mark is not the expected one.
        KafkaError: Another reason why a change is refused. None of them is then made.
    """
    if len({change.topic_id for change in changes}) < len(changes):
        raise InvalidRequest("The request names a topic more than once.")
    records: list[MetadataRecord] = []
    names, grown = [], []
    for change in changes:
        topic = view.topic_by_id(change.topic_id)
        if topic is None:
            raise UnknownTopicId
        if topic.configs.get(MIRROR) != change.expected_mark:
            raise InvalidUpdateVersion(f"Another command has changed the mirror {topic.name}.")
        _check_transition(change)
        names.append(topic.name)
        if change.mark != change.expected_mark:
            records += config_records(ResourceType.TOPIC, topic.name, {MIRROR: change.mark})
        if change.partitions > len(topic.partitions):
            grown.append(GrownTopic(topic.name, change.partitions, follows_source=True))
    growth = decide_create_partitions(view, grown, directory_id=directory_id, is_closed=is_closed)
    for error in filter(None, growth.result.values()):
        raise error
    return Decision([*records, *growth.records], names)


def _check_transition(change: MirrorChange) -> None:
    """A promotion cannot be skipped, nor undone, because its markers take offsets that the source uses too."""
    try:
        old = MirrorMark.parse(change.expected_mark)
        new = None if change.mark is None else MirrorMark.parse(change.mark)
    except ConfigError as error:
        raise InvalidConfig(str(error)) from None
    if new is None:
        if old.state != PROMOTING:
            raise InvalidRequest("A mirror must refuse copies before it becomes writable.")
    elif (new.cluster_id, new.topic_id) != (old.cluster_id, old.topic_id):
        raise InvalidRequest("The source of a mirror cannot be changed.")
    elif old.state != COPYING:
        raise InvalidRequest("A promotion can only be completed.")
