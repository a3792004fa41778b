"""DeleteTopics, by name or id. Replay removes a topic's configs, and the broker deletes its files."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ottla.errors import InvalidRequest, KafkaError, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import ZERO_TOPIC_ID, TopicId, format_uuid
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView, TopicImage
from ottla.server.broker.metadata.records import MetadataRecord, RemoveTopicRecord
from ottla.server.broker.runtime.time_slices import Steps, run_to_completion

REFERENCES_PER_STEP: Final = 256


class TopicReference(NamedTuple):
    """A topic name or id. An invalid request may give both or neither."""

    name: str | None = None
    topic_id: TopicId = ZERO_TOPIC_ID


type NamedTopic = tuple[TopicReference, KafkaError | None]
"""A reference and its validation error, if any."""


class DeletedTopic(NamedTuple):
    """The result for one topic, with as much of its identity as is known."""

    name: str | None
    topic_id: TopicId
    error: KafkaError | None = None


def decide_delete_topics(view: MetadataView, references: Sequence[TopicReference]) -> Decision[list[DeletedTopic]]:
    """Return the records and one result per topic. A topic listed twice, by name or id, is not deleted."""
    return decide_each(view, run_to_completion(deduplicate(view, references)))


def decide_each(view: MetadataView, requested: Iterable[NamedTopic]) -> Decision[list[DeletedTopic]]:
    """Decide the deletion of deduplicated references."""
    results: list[DeletedTopic] = []
    records: list[MetadataRecord] = []
    for reference, error in requested:
        topic = None if error is not None else find_topic(view, reference)
        if topic is None:
            results.append(DeletedTopic(reference.name, reference.topic_id, error or _unknown(reference)))
        else:
            results.append(DeletedTopic(topic.name, topic.topic_id))
            records.append(RemoveTopicRecord(topic_id=topic.topic_id))
    return Decision(records, results)


def reference_error(reference: TopicReference) -> KafkaError | None:
    """Return an error unless the reference has exactly one of name and id."""
    if reference.name is None and reference.topic_id == ZERO_TOPIC_ID:
        return InvalidRequest("Neither a topic's name nor its id was given.")
    if reference.name is not None and reference.topic_id != ZERO_TOPIC_ID:
        return InvalidRequest("A topic's name and its id cannot be given together.")
    return None


def deduplicate(view: MetadataView, references: Sequence[TopicReference]) -> Steps[list[NamedTopic]]:
    """Return the invalid references, then each topic once, with an error if it was listed repeatedly."""
    invalid: list[NamedTopic] = []
    groups: dict[object, list[TopicReference]] = {}
    for number, reference in enumerate(references, 1):
        error = reference_error(reference)
        if error is not None:
            invalid.append((reference, error))
        else:
            topic = find_topic(view, reference)
            groups.setdefault(reference if topic is None else topic.topic_id, []).append(reference)
        if number % REFERENCES_PER_STEP == 0:
            yield
    return invalid + [_merged(group) for group in groups.values()]


def _merged(group: Sequence[TopicReference]) -> NamedTopic:
    if len(group) == 1:
        return group[0], None
    names = [reference.name for reference in group if reference.name is not None]
    ids = [reference.topic_id for reference in group if reference.topic_id != ZERO_TOPIC_ID]
    merged = TopicReference(names[0] if names else None, ids[0] if ids else ZERO_TOPIC_ID)
    return merged, InvalidRequest("The request names this topic more than once.")


def find_topic(view: MetadataView, reference: TopicReference) -> TopicImage | None:
    if reference.name is not None:
        return view.topic(reference.name)
    return view.topic_by_id(reference.topic_id)


def _unknown(reference: TopicReference) -> KafkaError:
    if reference.name is None:
        return UnknownTopicId(f"There is no topic with the id {format_uuid(reference.topic_id)}.")
    return UnknownTopicOrPartition(f"There is no topic '{reference.name}'.")
