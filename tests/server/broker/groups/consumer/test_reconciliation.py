"""One member's next step towards its target, state by state."""

from collections.abc import Iterable

import pytest

from ottla.errors import FencedMemberEpoch
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import TopicIdPartition
from ottla.server.broker.groups.consumer.member import ConsumerMember
from ottla.server.broker.groups.consumer.reconciliation import ReconcileContext, Target, reconcile
from ottla.server.broker.groups.modern.member import MemberState

T, U = TopicId(b"t" * 16), TopicId(b"u" * 16)


def partitions(*numbers: int, topic: TopicId = T) -> frozenset[TopicIdPartition]:
    return frozenset(TopicIdPartition(topic, number) for number in numbers)


def member(*assigned: int, epoch: int = 2, state: MemberState = MemberState.STABLE, **said: object) -> ConsumerMember:
    epochs = dict.fromkeys(partitions(*assigned), epoch)
    return ConsumerMember(member_id="a", member_epoch=epoch, state=state, assigned=epochs, **said)  # type: ignore[arg-type]


def around(owned: Iterable[int] | None, *, held: Iterable[int] = (), **said: object) -> ReconcileContext:
    """`owned` is what the member reports, `held` what others have."""
    reported = None if owned is None else partitions(*owned)
    taken = partitions(*held)
    return ReconcileContext(reported, taken.__contains__, frozenset({T, U}), **said)  # type: ignore[arg-type]


def test_a_member_at_its_target_assignment_is_unchanged() -> None:
    settled = member(0, 1)

    assert reconcile(settled, Target(2, partitions(0, 1)), around(None)) is settled


def test_free_partitions_are_assigned_at_once_in_the_target_epoch() -> None:
    following = reconcile(member(0), Target(5, partitions(0, 1)), around([0]))

    assert (following.member_epoch, following.previous_member_epoch, following.state) == (5, 2, MemberState.STABLE)
    assert following.assigned == {**dict.fromkeys(partitions(0), 2), **dict.fromkeys(partitions(1), 5)}


def test_partitions_of_other_members_are_assigned_after_their_release() -> None:
    waiting = reconcile(member(0), Target(3, partitions(0, 1, 2)), around([0], held=[1]))

    assert (waiting.state, frozenset(waiting.assigned)) == (MemberState.UNRELEASED_PARTITIONS, partitions(0, 2))
    assert reconcile(waiting, Target(3, partitions(0, 1, 2)), around(None, held=[1])) is waiting
    assert reconcile(waiting, Target(3, partitions(0, 1, 2)), around(None)).state is MemberState.STABLE


@pytest.mark.parametrize("owned", [None, [0, 1], [1]])
def test_the_epoch_advances_only_after_the_revocation_is_acknowledged(owned: list[int] | None) -> None:
    revoking = reconcile(member(0, 1), Target(3, partitions(0)), around(owned))
    assert (revoking.member_epoch, revoking.state) == (2, MemberState.UNREVOKED_PARTITIONS)
    assert (frozenset(revoking.assigned), frozenset(revoking.pending_revocation)) == (partitions(0), partitions(1))
    assert reconcile(revoking, Target(3, partitions(0)), around(owned)) is revoking

    done = reconcile(revoking, Target(3, partitions(0)), around([0]))

    assert (done.member_epoch, done.state, done.pending_revocation) == (3, MemberState.STABLE, {})


def test_a_partition_that_is_no_longer_owned_needs_no_revocation() -> None:
    done = reconcile(member(0, 1), Target(3, partitions(0)), around([0]))

    assert (done.member_epoch, done.state, frozenset(done.assigned)) == (3, MemberState.STABLE, partitions(0))


def test_a_partition_that_returns_to_the_target_during_its_revocation_is_reassigned() -> None:
    revoking = reconcile(member(0, 1), Target(3, partitions(0)), around(None))

    done = reconcile(revoking, Target(4, partitions(0, 1)), around([0], held=[0, 1]))

    assert (done.state, frozenset(done.assigned)) == (MemberState.STABLE, partitions(0, 1))


def test_partitions_of_unsubscribed_topics_are_not_assigned() -> None:
    target = Target(3, partitions(0) | partitions(0, topic=U))
    wants_t = around([0])._replace(wanted=frozenset({T}))

    assert frozenset(reconcile(member(0), target, wants_t).assigned) == partitions(0)


def test_a_new_subscription_revokes_partitions_before_the_next_target_assignment() -> None:
    changed = around([0])._replace(wanted=frozenset({U}), has_new_subscription=True)

    revoking = reconcile(member(0), Target(2, partitions(0)), changed)

    assert (revoking.state, revoking.assigned) == (MemberState.UNREVOKED_PARTITIONS, {})
    assert reconcile(member(0), Target(2, partitions(0)), changed._replace(owned=frozenset())).assigned == {}


def test_an_unknown_member_state_is_reconciled_or_fenced() -> None:
    unknown = member(0, state=MemberState(99))
    assert unknown.state is MemberState.UNKNOWN

    assert reconcile(unknown, Target(3, partitions(0, 1)), around([0])).state is MemberState.STABLE
    with pytest.raises(FencedMemberEpoch):
        reconcile(unknown, Target(3, partitions(0)), around([0, 1]))
    with pytest.raises(FencedMemberEpoch):
        reconcile(
            member(0, state=MemberState.UNKNOWN, pending_revocation=dict.fromkeys(partitions(1), 2)),
            Target(3, partitions(0)),
            around([0]),
        )
