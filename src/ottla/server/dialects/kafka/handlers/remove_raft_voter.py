"""RemoveRaftVoter v0 (KIP-853). Always fails: the only voter cannot be removed."""

from ottla.common.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest, RemoveRaftVoterResponse
from ottla.server.broker.metadata.quorum import refuse_voter_removal
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: RemoveRaftVoterRequest, context: RequestContext) -> RemoveRaftVoterResponse:
    broker = context.broker
    error = refuse_voter_removal(
        broker.administration.quorum,
        broker.cluster_id,
        request.cluster_id,
        request.voter_id,
        request.voter_directory_id,
    )
    return RemoveRaftVoterResponse(error_code=error.code, error_message=str(error))
