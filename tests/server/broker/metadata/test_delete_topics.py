"""DeleteTopics, decided: by name, by id, and by confused mixtures of both."""

from ottla.model import TopicId
from ottla.server.broker.metadata.delete_topics import TopicReference, decide_delete_topics
from ottla.server.broker.metadata.records import RemoveTopicRecord, TopicRecord
from tests.server.broker.metadata.harness import state_of, topic_id

T1, T2, NOBODY = topic_id(1), topic_id(2), topic_id(9)
STATE = state_of(TopicRecord(name="a", topic_id=T1), TopicRecord(name="b", topic_id=T2))


def rows(*references: TopicReference) -> list[tuple[str | None, TopicId, str | None]]:
    response = decide_delete_topics(STATE, references).result
    return [(row.name, row.topic_id, None if row.error is None else row.error.name) for row in response]


def by_name(name: str) -> TopicReference:
    return TopicReference(name)


def by_id(topic: TopicId) -> TopicReference:
    return TopicReference(None, topic)


ZERO = TopicReference().topic_id


def test_topics_are_deleted_by_name_or_id_and_the_response_has_both() -> None:
    decision = decide_delete_topics(STATE, [by_name("a"), by_id(T2)])
    assert decision.records == [RemoveTopicRecord(topic_id=T1), RemoveTopicRecord(topic_id=T2)]
    assert rows(by_name("a"), by_id(T2)) == [("a", T1, None), ("b", T2, None)]


def test_an_unknown_topic_keeps_the_name_or_id_of_the_request() -> None:
    assert rows(by_name("nope"), by_id(NOBODY)) == [
        ("nope", ZERO, "UNKNOWN_TOPIC_OR_PARTITION"),
        (None, NOBODY, "UNKNOWN_TOPIC_ID"),
    ]


def test_a_topic_that_is_named_twice_stays() -> None:
    assert rows(by_name("a"), by_name("a")) == [("a", ZERO, "INVALID_REQUEST")]
    assert rows(by_id(T1), by_id(T1)) == [(None, T1, "INVALID_REQUEST")]
    assert rows(by_name("a"), by_id(T1)) == [("a", T1, "INVALID_REQUEST")]
    assert decide_delete_topics(STATE, [by_name("a"), by_id(T1)]).records == []


def test_an_unknown_topic_that_is_named_twice_is_an_invalid_request_too() -> None:
    assert rows(by_name("nope"), by_name("nope")) == [("nope", ZERO, "INVALID_REQUEST")]


def test_an_entry_with_neither_or_both_of_name_and_id_is_rejected_alone() -> None:
    """Kafka deletes the topic by the second, sensible entry (seen on a running 4.4.0)."""
    assert rows(TopicReference(), TopicReference("a", NOBODY), by_name("a")) == [
        (None, ZERO, "INVALID_REQUEST"),
        ("a", NOBODY, "INVALID_REQUEST"),
        ("a", T1, None),
    ]
