"""ElectLeaders v0 to v2: preferred and unclean leader election (KIP-183, KIP-460).

A single broker leads all its partitions, so each result explains why nothing changed. A request for all partitions
reports only those that need an election.
"""

from ottla.common.protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
    TopicPartitions,
)
from ottla.errors import InvalidRequest, KafkaError
from ottla.server.broker.metadata.elect_leaders import (
    ElectionType,
    check_election_type,
    decide_election,
    elections_needed,
)
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.handlers.group_rows import code_of
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps


def handle(request: ElectLeadersRequest, context: RequestContext) -> Steps[ElectLeadersResponse]:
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
        rows = []
        for requested in request.topic_partitions:
            rows.append((yield from _requested_topic(image, election, requested)))
            yield
    return ElectLeadersResponse(replica_election_results=rows)


def _requested_topic(
    image: MetadataView, election: ElectionType, requested: TopicPartitions
) -> Steps[ReplicaElectionResult]:
    rows = yield from map_in_steps(
        requested.partitions, lambda number: _row(number, decide_election(image, election, requested.topic, number))
    )
    return ReplicaElectionResult(topic=requested.topic, partition_result=rows)


def _refusal(request: ElectLeadersRequest, error: KafkaError) -> ElectLeadersResponse:
    rows = [
        _topic(requested.topic, [(number, error) for number in requested.partitions])
        for requested in request.topic_partitions or ()
    ]
    return ElectLeadersResponse(error_code=error.code, replica_election_results=rows)


def _topic(name: str, outcomes: list[tuple[int, KafkaError | None]]) -> ReplicaElectionResult:
    return ReplicaElectionResult(topic=name, partition_result=[_row(number, error) for number, error in outcomes])


def _row(number: int, error: KafkaError | None) -> PartitionResult:
    return PartitionResult(partition_id=number, error_code=code_of(error), error_message=str(error) if error else None)
