"""Placement and leader changes in a cluster, on the metadata alone."""

from collections import Counter
from contextlib import suppress
from uuid import uuid4

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ottla.errors import InvalidUpdateVersion, KafkaError
from ottla.server.broker.metadata import leaders
from ottla.server.broker.metadata.create_topics import TopicPlacement, TopicSpec, decide_create_topics
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.placement import eligible_brokers, live_brokers
from ottla.server.broker.metadata.reassign_partitions import RequestedReassignment, decide_reassignments
from ottla.server.broker.metadata.records import encode_record
from ottla.server.broker.metadata.registration import BrokerIdentity, format_records
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.broker.metadata.unregister import decide_unregister_broker
from ottla.server.broker.metadata.update_features import FeatureUpdate, decide_update_features


class Cluster:
    def __init__(self, *node_ids):
        self.view = MetadataState("c", 0, is_clustered=True)
        self.apply(Decision(format_records(), None))
        for node_id in node_ids:
            self.join(node_id)

    def partitions(self):
        return {(topic.topic_id, one.partition): one for topic in self.view.topics() for one in topic.partitions}

    def apply(self, decision, handing_over=None):
        """Replay a decision and check the rules of ownership."""
        before = self.partitions()
        for record in decision.records:
            self.view.replay(encode_record(record, self.view.metadata_version))
        live = live_brokers(self.view)
        for key, new in self.partitions().items():
            old = before.get(key, new)
            if (new.leader, new.leader_epoch) != (old.leader, old.leader_epoch):
                assert new.leader_epoch == old.leader_epoch + 1
                assert old.leader == handing_over or old.leader not in live
            assert new.leader in new.isr or (new.leader == -1 and not eligible_brokers(self.view))
            assert set(new.isr) <= live.intersection(new.replicas)
            assert len(set(new.replicas)) == len(new.replicas) == len(new.directories)
        return decision.result

    def join(self, node_id):
        identity = BrokerIdentity("c", node_id, bytes(16), uuid4().bytes, ())
        self.apply(leaders.decide_join(self.view, identity, broker_epoch=0, balances=True))

    def fence(self, node_id):
        if broker := self.view.broker(node_id):
            self.apply(leaders.decide_fence(self.view, {broker.incarnation_id}))

    def shut_down(self, node_id):
        self.view.node_id = node_id
        if broker := self.view.broker(node_id):
            self.apply(leaders.decide_shutdown(self.view, broker.incarnation_id))

    def unregister(self, node_id):
        self.apply(decide_unregister_broker(self.view, node_id))

    def moving(self):
        eligible = eligible_brokers(self.view)
        led = {key: one for key, one in self.partitions().items() if one.leader >= 0}
        return [leaders.Term(*key, one.leader_epoch) for key, one in led.items() if leaders.must_move(one, eligible)]

    def hand_over(self, node_id):
        self.view.node_id = node_id
        self.apply(leaders.decide_handover(self.view, self.moving()), node_id)

    def create(self, partitions, replication_factor=1):
        topics = [TopicSpec(f"t{len(self.view.topic_names())}", partitions, replication_factor)]
        hooks = {"check_configs": lambda *_: None, "new_topic_id": lambda: uuid4().bytes}
        self.apply(decide_create_topics(self.view, topics, TopicPlacement(1, 1, bytes(16)), **hooks))

    def reassign(self, replicas):
        wanted = [RequestedReassignment("t0", 0, replicas)]
        self.apply(decide_reassignments(self.view, wanted, allow_replication_factor_change=True))

    def settle(self, topic=None):
        """Complete all moves and return how many partitions the leaders have."""
        for node_id in live_brokers(self.view):
            self.hand_over(node_id)
        assert not self.moving()
        partitions = self.view.topic(topic).partitions if topic else self.partitions().values()
        return sorted(Counter(one.leader for one in partitions).values())


NODES = st.integers(1, 4)
EVENTS = st.one_of(
    st.tuples(st.sampled_from(["join", "fence", "shut_down", "hand_over", "unregister"]), NODES),
    st.tuples(st.sampled_from(["join", "fence"]), NODES),
    st.tuples(st.just("create"), st.integers(1, 5), st.integers(1, 3)),
    st.tuples(st.just("reassign"), st.none() | st.lists(NODES, min_size=1, unique=True)),
)


@pytest.mark.slow
@settings(deadline=None, max_examples=40)
@given(st.lists(EVENTS, min_size=15, max_size=40))
def test_a_live_leader_changes_only_by_its_own_handover_and_all_moves_end(events):
    cluster = Cluster(1, 2)
    cluster.create(4, 2)
    for name, *arguments in events:
        with suppress(KafkaError):
            getattr(cluster, name)(*arguments)
    cluster.settle()


def test_brokers_that_join_at_once_get_their_share_of_each_topic_and_of_the_total():
    cluster = Cluster(1)
    for partitions in (12, 50, *[1] * 10):
        cluster.create(partitions)
    for node_id in (2, 3, 4):
        cluster.join(node_id)
    assert cluster.settle() == [18] * 4
    assert cluster.settle("t0") == [3] * 4


@pytest.mark.parametrize("replication_factor", [1, 3])
def test_a_crashed_brokers_partitions_are_spread_and_return(replication_factor):
    cluster = Cluster(1, 2, 3)
    for _ in range(12):
        cluster.create(1, replication_factor)
    assert cluster.settle() == [4, 4, 4]
    cluster.fence(1)
    assert cluster.settle() == [6, 6]
    cluster.create(6, 3)
    assert cluster.settle() == [9, 9]
    cluster.join(1)
    assert cluster.settle() == [6, 6, 6]


def test_a_feature_upgrade_needs_the_support_of_every_broker():
    view = Cluster(1, 2).view
    next(one for one in view.broker(2).features if one.name == "transaction.version").max_supported_version = 1
    with pytest.raises(InvalidUpdateVersion, match="broker 2 has levels 0 to 1"):
        decide_update_features(
            view, [FeatureUpdate("transaction.version", 2, 1)], kraft_version=1, min_insync_replicas=1
        )


def test_a_repeated_join_of_one_incarnation_changes_nothing_even_after_its_fence():
    cluster = Cluster(1, 2)
    identity = BrokerIdentity("c", 1, bytes(16), cluster.view.broker(1).incarnation_id, ())
    cluster.apply(leaders.decide_join(cluster.view, identity, broker_epoch=0, balances=True))
    cluster.fence(1)
    cluster.apply(leaders.decide_join(cluster.view, identity, broker_epoch=0, balances=True))
    assert live_brokers(cluster.view) == {2}


def test_a_replaced_incarnation_cannot_shut_down_its_successor():
    cluster = Cluster(1)
    cluster.view.node_id, replaced = 1, cluster.view.broker(1).incarnation_id
    cluster.fence(1)
    cluster.join(1)
    cluster.apply(leaders.decide_shutdown(cluster.view, replaced))
    assert eligible_brokers(cluster.view) == {1}
