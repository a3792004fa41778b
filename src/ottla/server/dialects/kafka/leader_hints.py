"""Leader hints (KIP-951): a response names the new leader and its address, which saves a Metadata request."""

from typing import Final

from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages import fetch, produce
from ottla.errors import NotLeaderOrFollower
from ottla.server.dialects.kafka.handlers.fetch_encoding import LEADER_ERRORS, LEADER_FROM_VERSION, fetched_partitions
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.storage_interface import BrokerEndpoint

PRODUCE_HINTS_FROM_VERSION: Final = 10


def add_leader_hints(response: Message | None, version: int, context: RequestContext, node_id: int) -> None:
    """Complete a Produce or Fetch response in which broker `node_id` reports leadership errors."""
    if isinstance(response, produce.ProduceResponse) and version >= PRODUCE_HINTS_FROM_VERSION:
        if leaders := _name_leaders(response, context, node_id):
            response.node_endpoints = [produce.NodeEndpoint(**one._asdict()) for one in _endpoints(leaders, context)]
    elif isinstance(response, fetch.FetchResponse) and version >= LEADER_FROM_VERSION:
        leaders = {read.leader_id for _, read in fetched_partitions(response) if isinstance(read.error, LEADER_ERRORS)}
        leaders.discard(node_id)
        if leaders:
            response.node_endpoints = [fetch.NodeEndpoint(**one._asdict()) for one in _endpoints(leaders, context)]


def _name_leaders(response: produce.ProduceResponse, context: RequestContext, node_id: int) -> set[int]:
    broker, leaders = context.broker, set()
    for results in response.responses:
        for result in results.partition_responses:
            if result.error_code != NotLeaderOrFollower.code:
                continue
            topic = broker.find_topic(results.name) or broker.find_topic_by_id(results.topic_id)
            if topic is None or not 0 <= result.index < len(topic.partitions):
                continue
            partition = topic.partitions[result.index]
            if 0 <= partition.leader_id != node_id:
                leaders.add(partition.leader_id)
                result.current_leader = produce.LeaderIdAndEpoch(
                    leader_id=partition.leader_id, leader_epoch=partition.leader_epoch
                )
    return leaders


def _endpoints(leaders: set[int], context: RequestContext) -> list[BrokerEndpoint]:
    return [one for one in context.broker.membership.brokers(context.listener_name) if one.node_id in leaders]
