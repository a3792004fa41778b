"""Leader changes in a cluster: when a broker joins, is fenced or hands partitions over.

Replicas hold no data. They list the brokers that should lead a partition, in order of preference, and the ISR shows
those that are live. A planned move puts its target first and leaves the leader unchanged, because only the leader knows
when it has committed everything. So a live broker loses a partition through its own `decide_handover` alone.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from typing import NamedTuple

from ottla.errors import DuplicateBrokerRegistration
from ottla.model import TopicId
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import NO_LEADER, MetadataView, PartitionImage
from ottla.server.broker.metadata.partition_records import change_record
from ottla.server.broker.metadata.placement import eligible_brokers, leader_counts, live_brokers, next_leader
from ottla.server.broker.metadata.records import BrokerRegistrationChangeRecord, MetadataRecord
from ottla.server.broker.metadata.registration import BrokerIdentity, registration_record, unfence_record


class Term(NamedTuple):
    """One leader epoch of a partition."""

    topic_id: TopicId
    partition: int
    leader_epoch: int


def decide_join(view: MetadataView, identity: BrokerIdentity, *, broker_epoch: int, balances: bool) -> Decision[None]:
    """Register a broker, give it the partitions without a leader and, if it `balances`, plan moves to it.

    Raises `DuplicateBrokerRegistration` while an earlier registration of the node is not fenced.
    """
    node_id, live = identity.node_id, live_brokers(view)
    if (known := view.broker(node_id)) is not None and known.incarnation_id == identity.incarnation_id:
        return Decision((), None)
    if node_id in live:
        raise DuplicateBrokerRegistration
    plan = _Plan(view, live | {node_id}, eligible_brokers(view) | {node_id})
    plan.replace_leaders_except(live)
    if balances:
        plan.balance_towards(node_id)
    registration = registration_record(identity, broker_epoch=broker_epoch)
    return Decision([registration, unfence_record(node_id, broker_epoch=broker_epoch), *plan.records()], None)


def decide_fence(view: MetadataView, incarnations: Container[bytes]) -> Decision[Collection[int]]:
    """Fence those of the incarnations that are live, and replace them as leaders. The result is their node ids."""
    fenced = {one.node_id: one for one in view.brokers() if not one.is_fenced and one.incarnation_id in incarnations}
    if not fenced:
        return Decision((), ())
    live = live_brokers(view).difference(fenced)
    plan = _Plan(view, live, eligible_brokers(view) & live)
    plan.replace_leaders_except(live)
    changes = [
        BrokerRegistrationChangeRecord(broker_id=one.node_id, broker_epoch=one.broker_epoch, fenced=1)
        for one in fenced.values()
    ]
    return Decision([*changes, *plan.records()], list(fenced))


def decide_shutdown(view: MetadataView, incarnation_id: bytes) -> Decision[None]:
    """Record that this broker is stopping, so that it gets no more partitions."""
    own = view.broker(view.node_id)
    if own is None or own.incarnation_id != incarnation_id:
        return Decision((), None)
    change = BrokerRegistrationChangeRecord(
        broker_id=own.node_id, broker_epoch=own.broker_epoch, in_controlled_shutdown=1
    )
    return Decision([change], None)


def decide_handover(view: MetadataView, drained: Iterable[Term]) -> Decision[None]:
    """End this broker's terms. If a move was cancelled meanwhile, it leads the partition again in a new epoch."""
    plan = _Plan(view, live_brokers(view), eligible_brokers(view))
    for topic_id, number, leader_epoch in drained:
        partitions = plan.topics.get(topic_id)
        if partitions and (partitions[number].leader, partitions[number].leader_epoch) == (view.node_id, leader_epoch):
            partitions[number] = plan.with_new_leader(topic_id, partitions[number])
    return Decision(list(plan.records()), None)


def replica_removal_records(view: MetadataView, node_id: int) -> Iterator[MetadataRecord]:
    """Replace a fenced broker in all replica lists. A list shrinks if it has all other brokers already."""
    eligible = eligible_brokers(view)
    plan = _Plan(view, live_brokers(view), eligible)
    for partitions in plan.topics.values():
        for number, partition in enumerate(partitions):
            if node_id in partition.replicas and partition.leader != NO_LEADER:
                kept = sorted(set(partition.replicas) - {node_id}, key=lambda one: one != partition.leader)
                spare = sorted(eligible.difference(kept))
                added = [spare[number % len(spare)]] if spare else []
                partitions[number] = with_target(partition, [*kept, *added][: len(target_replicas(partition))])
    return plan.records()


def target_replicas(partition: PartitionImage) -> list[int]:
    """Return the replicas that a partition has once its reassignment, if any, is complete."""
    return [one for one in partition.replicas if one not in partition.removing_replicas]


def with_target(partition: PartitionImage, target: Sequence[int]) -> PartitionImage:
    """Reassign a partition. If `target` lacks the leader, the reassignment lasts until the leader has handed over."""
    if partition.leader in target or partition.leader == NO_LEADER:
        return partition._replace(replicas=tuple(target), adding_replicas=(), removing_replicas=())
    before = [one for one in partition.replicas if one not in partition.adding_replicas or one == partition.leader]
    removing = tuple(one for one in before if one not in target)
    adding = tuple(one for one in target if one not in before)
    return partition._replace(replicas=(*target, *removing), adding_replicas=adding, removing_replicas=removing)


def with_live_isr(partition: PartitionImage, live: Container[int]) -> PartitionImage:
    return partition._replace(isr=tuple(one for one in partition.replicas if one in live))


def must_move(partition: PartitionImage, eligible: Container[int]) -> bool:
    """Return whether the partition's leader has to hand it over."""
    if partition.leader not in eligible or partition.removing_replicas or partition.adding_replicas:
        return True
    return next_leader(partition, eligible) != partition.leader


class _Plan:
    """A changeable copy of all partitions, for the given `live` brokers, of which the `eligible` may become leaders."""

    def __init__(self, view: MetadataView, live: frozenset[int], eligible: frozenset[int]) -> None:
        self.topics = {topic.topic_id: list(topic.partitions) for topic in view.topics()}
        self._view = view
        self._live = live
        self._eligible = eligible
        self._counts = {key: leader_counts(partitions, eligible) for key, partitions in self.topics.items()}
        self._totals = leader_counts((one for partitions in self.topics.values() for one in partitions), eligible)

    def records(self) -> Iterator[MetadataRecord]:
        for topic in self._view.topics():
            for before, planned in zip(topic.partitions, self.topics[topic.topic_id], strict=True):
                if (after := with_live_isr(planned, self._live)) != before:
                    yield change_record(topic.topic_id, before, after)

    def replace_leaders_except(self, kept: Container[int]) -> None:
        for topic_id, partitions in self.topics.items():
            for number, partition in enumerate(partitions):
                if partition.leader not in kept and (self._eligible or partition.leader != NO_LEADER):
                    partitions[number] = self.with_new_leader(topic_id, partition)

    def with_new_leader(self, topic_id: TopicId, partition: PartitionImage) -> PartitionImage:
        """Elect the first replica, else the least loaded replica, else the least loaded broker."""
        replicas, counts = target_replicas(partition), self._counts[topic_id]
        leader = replicas[0]
        if leader not in self._eligible:
            candidates = self._eligible.intersection(replicas) or self._eligible
            leader = min(candidates, key=lambda one: (counts[one], self._totals[one], one), default=NO_LEADER)
            self._count_move(counts, next_leader(partition, self._eligible), leader)
        if leader not in (NO_LEADER, *replicas):
            replicas[0] = leader
        return with_target(partition._replace(leader=leader, leader_epoch=partition.leader_epoch + 1), replicas)

    def balance_towards(self, node_id: int) -> None:
        """Give a broker its share of each topic, because traffic differs by topic, and then of all partitions."""
        for evens_totals in (False, True):
            for topic_id, partitions in self.topics.items():
                numbers: dict[int, list[int]] = defaultdict(list)
                for partition in partitions:
                    numbers[next_leader(partition, self._eligible)].append(partition.partition)
                counts = self._counts[topic_id]
                while (donor := self._donor(counts, node_id, evens_totals=evens_totals)) is not None:
                    number = numbers[donor].pop()
                    replicas = target_replicas(partitions[number])
                    target = [node_id, *(one for one in replicas if one != node_id)][: len(replicas)]
                    partitions[number] = with_target(partitions[number], target)
                    self._count_move(counts, donor, node_id)

    def _donor(self, counts: Counter[int], node_id: int, *, evens_totals: bool) -> int | None:
        donor = max(counts, key=lambda one: (counts[one], self._totals[one]), default=node_id)
        surplus = counts[donor] - counts[node_id]
        if evens_totals:
            fair_share = self._totals.total() // len(self._eligible)
            return donor if surplus and self._totals[donor] > max(fair_share, self._totals[node_id] + 1) else None
        return donor if surplus > 1 else None

    def _count_move(self, counts: Counter[int], source: int, target: int) -> None:
        for counter in (counts, self._totals):
            counter[source] -= 1
            counter[target] += 1
