"""ElectLeaders v0 to v2: preferred and unclean leader election (KIP-183, KIP-460).

A single broker leads all its partitions, so each result explains why nothing changed. A request for all partitions
reports only those that need an election.
"""

from __future__ import annotations

from ottla.broker.metadata.elect_leaders import (
    ElectionType,
    check_election_type,
    decide_election,
    elections_needed,
)
from ottla.broker.metadata.image import MetadataView
from ottla.dialects.kafka.handlers.group_rows import code_of
from ottla.dialects.kafka.responses import RequestContext
from ottla.errors import InvalidRequest, KafkaError
from ottla.protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
    TopicPartitions,
)


def handle(request: ElectLeadersRequest, context: RequestContext) -> ElectLeadersResponse:
    if request.topic_partitions is not None and not request.topic_partitions:
        return ElectLeadersResponse()  # as in Kafka, whatever the type
    try:
        election = check_election_type(request.election_type)
    except InvalidRequest as error:
        return _refusal(request, error)
    image = context.broker.image
    if request.topic_partitions is None:
        rows = [_topic(name, outcomes) for name, outcomes in elections_needed(image, election)]
    else:
        rows = [_requested_topic(image, election, requested) for requested in request.topic_partitions]
    return ElectLeadersResponse(replica_election_results=rows)


def _requested_topic(image: MetadataView, election: ElectionType, requested: TopicPartitions) -> ReplicaElectionResult:
    return _topic(
        requested.topic,
        [(number, decide_election(image, election, requested.topic, number)) for number in requested.partitions],
    )


def _refusal(request: ElectLeadersRequest, error: KafkaError) -> ElectLeadersResponse:
    rows = [
        _topic(requested.topic, [(number, error) for number in requested.partitions])
        for requested in request.topic_partitions or ()
    ]
    return ElectLeadersResponse(error_code=error.code, replica_election_results=rows)


def _topic(name: str, outcomes: list[tuple[int, KafkaError | None]]) -> ReplicaElectionResult:
    return ReplicaElectionResult(
        topic=name,
        partition_result=[
            PartitionResult(partition_id=number, error_code=code_of(error), error_message=str(error) if error else None)
            for number, error in outcomes
        ],
    )
