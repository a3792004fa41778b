"""What a consumer says in an incremental fetch session, and what it says after trouble (KIP-227)."""

from ottla.client.requests.fetch_session import FetchPosition, FetchSessionHandler
from ottla.model import TopicId, TopicPartition

ID, OTHER_ID = TopicId(b"i" * 16), TopicId(b"o" * 16)
A, B = TopicPartition("t", 0), TopicPartition("t", 1)


def at(offset: int, topic_id: TopicId = ID) -> FetchPosition:
    return FetchPosition(topic_id, offset, 0, 1000)


def established(session: FetchSessionHandler) -> FetchSessionHandler:
    session.plan({A: at(5), B: at(7)})
    session.accept(42)
    return session


def test_the_first_request_names_everything() -> None:
    said = FetchSessionHandler().plan({A: at(5), B: at(7)})

    assert (said.session_id, said.session_epoch) == (0, 0)
    assert said.positions == [(A, at(5)), (B, at(7))]


def test_incremental_requests_list_only_changed_positions() -> None:
    session = established(FetchSessionHandler())

    said = session.plan({A: at(6), B: at(7)})

    assert (said.session_id, said.session_epoch) == (42, 1)
    assert (said.positions, said.forgotten) == ([(A, at(6))], [])
    session.accept(42)
    assert session.plan({A: at(6), B: at(7)}).session_epoch == 2


def test_a_removed_partition_is_forgotten_under_its_topic_id() -> None:
    session = established(FetchSessionHandler())

    assert session.plan({B: at(7)}).forgotten == [(A, ID)]


def test_a_recreated_topic_is_forgotten_and_added_under_its_new_id() -> None:
    session = established(FetchSessionHandler())

    said = session.plan({A: at(0, OTHER_ID), B: at(7)})

    assert said.forgotten == [(A, ID)]
    assert said.positions == [(A, at(0, OTHER_ID))]


def test_a_broker_without_sessions_gets_full_requests() -> None:
    session = FetchSessionHandler()
    session.plan({A: at(5)})
    session.accept(0)

    said = session.plan({A: at(5)})

    assert (said.session_id, said.session_epoch, said.positions) == (0, 0, [(A, at(5))])


def test_a_reset_starts_a_new_session_with_a_full_request() -> None:
    session = established(FetchSessionHandler())
    session.reset()
    plan = session.plan({A: at(5)})
    assert (plan.session_id, plan.session_epoch) == (42, 0)

    session.reset(is_forgotten=True)
    plan = session.plan({A: at(5)})
    assert (plan.session_id, plan.session_epoch) == (0, 0)


def test_the_session_epoch_wraps_to_1() -> None:
    session = established(FetchSessionHandler())
    session._epoch = 2**31 - 1
    session.accept(42)

    assert session.plan({A: at(5)}).session_epoch == 1
