"""AddRaftVoter v0 and v1 (KIP-853). Always fails: this node is the metadata quorum's only voter."""

from ottla.common.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from ottla.server.broker.metadata.quorum import QuorumListener, Voter, refuse_new_voter
from ottla.server.dialects.kafka.responses import RequestContext


def handle(request: AddRaftVoterRequest, context: RequestContext) -> AddRaftVoterResponse:
    broker = context.broker
    listeners = [QuorumListener(one.name, one.host, one.port) for one in request.listeners]
    voter = Voter(request.voter_id, request.voter_directory_id, listeners)
    error = refuse_new_voter(broker.administration.quorum, broker.cluster_id, request.cluster_id, voter)
    return AddRaftVoterResponse(error_code=error.code, error_message=str(error))
