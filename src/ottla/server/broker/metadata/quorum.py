"""The metadata quorum as reported to clients (KIP-595, KIP-853). This node is the only voter, permanently."""

from collections.abc import Sequence
from typing import NamedTuple

from ottla.errors import (
    DuplicateVoter,
    InconsistentClusterId,
    InvalidRequest,
    KafkaError,
    RequestTimedOut,
    VoterNotFound,
)
from ottla.model import ZERO_TOPIC_ID, format_uuid

NO_DIRECTORY = bytes(ZERO_TOPIC_ID)


class QuorumListener(NamedTuple):
    """A voter's controller endpoint."""

    name: str
    host: str
    port: int


class Voter(NamedTuple):
    """A voter with its directory id and controller endpoints."""

    node_id: int
    directory_id: bytes
    listeners: Sequence[QuorumListener]


class QuorumImage(NamedTuple):
    """The state of the quorum. Offsets are those of the metadata log; the leader is always caught up."""

    leader_id: int
    leader_epoch: int
    high_watermark: int
    log_end_offset: int
    voter: Voter


def refuse_new_voter(quorum: QuorumImage, cluster_id: str, request_cluster_id: str | None, voter: Voter) -> KafkaError:
    """Return the error for AddRaftVoter. A valid request times out, as in Kafka when the voter is unreachable."""
    if request_cluster_id is not None and request_cluster_id != cluster_id:
        return InconsistentClusterId(f"The request has cluster id {request_cluster_id}, expected {cluster_id}.")
    if voter.node_id < 0 or voter.directory_id == NO_DIRECTORY:
        return InvalidRequest("The request names no voter.")
    names = {one.name for one in voter.listeners}
    if not names or any(one.name not in names for one in quorum.voter.listeners):
        return InvalidRequest("The request lacks the voter's controller listener.")
    if voter.node_id == quorum.voter.node_id:
        return DuplicateVoter(f"{voter.node_id} is a voter already.")
    return RequestTimedOut("Ottla has no Raft quorum, so voters cannot be added.")


def refuse_voter_removal(
    quorum: QuorumImage, cluster_id: str, request_cluster_id: str | None, node_id: int, directory_id: bytes
) -> KafkaError:
    """Return the error for RemoveRaftVoter: the voter is unknown or the only one."""
    if request_cluster_id is not None and request_cluster_id != cluster_id:
        return InconsistentClusterId(f"The request has cluster id {request_cluster_id}, expected {cluster_id}.")
    if node_id < 0 or directory_id == NO_DIRECTORY:
        return InvalidRequest("The request names no voter.")
    only = f"{quorum.voter.node_id} (directory {format_uuid(quorum.voter.directory_id)})"
    return VoterNotFound(
        f"{node_id} (directory {format_uuid(directory_id)}) cannot be removed; the only voter is {only}."
    )
