"""Fails the partitions of a request that another node leads.

One broker serves all nodes, so it leads every partition itself, whichever node the metadata names. Its handlers would
accept any request, and this interceptor refuses the parts that have reached the wrong node.

A refusal also tells the client where the leader is (KIP-951). The broker's own code builds that hint from
`Partition.leader_id`, which a single broker never sets. So this module writes the node's id into the broker's real
partition, just before the hint is built. The broker goes on serving that partition, because `is_led` does not change.
"""

from functools import partial
from typing import Final

from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.common.protocol.schema import Message
from ottla.errors import KafkaError, NotEnoughReplicas, NotLeaderOrFollower
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.handlers.fetch_encoding import fetched_partitions
from ottla.server.dialects.kafka.leader_hints import add_leader_hints
from ottla.server.dialects.kafka.served_apis import SERVED_APIS, Awaited
from ottla.testing.backend.nodes.leaders import find_partition, is_led_elsewhere
from ottla.testing.backend.nodes.topology import NodeTopology
from ottla.testing.faults.errors import Matches, fail_part, fail_reads, replace_reads
from ottla.testing.faults.patches import PatchingInterceptor
from ottla.testing.faults.targets import request_targets

ACKS_ALL: Final = -1


class LeaderRouting(PatchingInterceptor):
    def __init__(self, topology: NodeTopology) -> None:
        super().__init__()
        self._topology = topology

    def on_request(self, exchange: Exchange) -> None:
        api, request, broker = SERVED_APIS[exchange.header.api_key], exchange.request, exchange.context.broker
        if api.waits_for is not Awaited.PARTITIONS or request is None:
            return
        node_id = self._topology.node_of(exchange.context)
        is_misdirected = partial(is_led_elsewhere, broker, node_id)
        misdirected = [target for target in request_targets(request, broker) if is_misdirected(*target)]
        if isinstance(request, FetchRequest):
            if misdirected:
                request.max_wait_ms = 0
            self.patch(exchange, partial(_redirect_fetch, exchange, node_id))  # a leader may move during the wait
        elif api.is_divisible and misdirected:
            for topic, number in misdirected:
                if topic and (image := find_partition(broker, topic, number)) is not None:
                    broker.partition(topic, image.partition).leader_id = image.leader  # the source of hints
            self.patch(exchange, partial(_add_hints, exchange, node_id))
            self._fail(exchange, request, is_misdirected, NotLeaderOrFollower())
        if self._topology.stopped and isinstance(request, ProduceRequest) and request.acks == ACKS_ALL:
            self._fail(exchange, request, partial(_lacks_replicas, broker), NotEnoughReplicas())

    def _fail(self, exchange: Exchange, request: Message, matches: Matches, error: KafkaError) -> None:
        if (patch := fail_part(exchange, request, matches, error)) is not None:
            self.patch(exchange, patch)


def _lacks_replicas(broker: Broker, topic: str | None, number: int | None) -> bool:
    image, partition = broker.image.topic(topic or ""), find_partition(broker, topic, number)
    if image is None or partition is None:
        return False
    minimum = int(image.configs.get("min.insync.replicas") or broker.config.integer("min.insync.replicas"))
    return len(partition.isr) < min(minimum, len(partition.replicas))


def _redirect_fetch(exchange: Exchange, node_id: int, response: FetchResponse) -> None:
    if response.error_code:
        return
    broker, version = exchange.context.broker, exchange.header.api_version
    fail_reads(broker, version, partial(is_led_elsewhere, broker, node_id), NotLeaderOrFollower(), response)
    reads = dict(fetched_partitions(response))
    for entry, read in reads.items():
        if read.error is not None and (image := find_partition(broker, entry.topic, entry.partition)) is not None:
            read.leader_id, read.leader_epoch = image.leader, image.leader_epoch
    replace_reads(response, reads, version)
    _add_hints(exchange, node_id, response)


def _add_hints(exchange: Exchange, node_id: int, response: Message) -> None:
    add_leader_hints(response, exchange.header.api_version, exchange.context, node_id)
