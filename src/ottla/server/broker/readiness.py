"""Conditions in which a running broker accepts connections but cannot serve its clients."""

from ottla.common.config.replication import REPLICATION_FACTORS, replication_problems
from ottla.server.broker.broker import Broker


def readiness_problems(broker: Broker) -> list[str]:
    """Return the cause and remedy of each problem; an empty list if the broker is ready."""
    view = broker.metadata.view
    live = {endpoint.node_id for endpoint in broker.membership.brokers(broker.config.listeners[0].name)}
    factors = {name: broker.config.integer(name) for name in REPLICATION_FACTORS}
    # In a cluster, stopped brokers count as replicas until they are removed.
    broker_count = len(list(view.brokers())) if view.is_clustered else len(live)
    problems = replication_problems(factors, broker_count, set(view.topic_names()))
    if view.is_clustered:  # any live broker takes over a partition without a leader
        return problems
    leaderless = [
        (topic.name, partition)
        for topic in view.topics()
        for partition in topic.partitions
        if partition.leader not in live
    ]
    if leaderless:
        name, first = leaderless[0]
        problems.append(
            f"{len(leaderless)} partition(s) have no leader: {name}-{first.partition} is assigned to "
            f"{list(first.replicas)} and node.id is {view.node_id}; if node.id was changed, restore the old value"
        )
    return problems
