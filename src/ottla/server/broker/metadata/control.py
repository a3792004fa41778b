"""The values of KRaft's control records. `storage.kraft.log` adds the keys and decides when to write them."""

from typing import Final

from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.internal.control_records import (
    Endpoint,
    KRaftVersionFeature,
    KRaftVersionRecord,
    LeaderChangeMessage,
    LeaderChangeMessageVoter,
    SnapshotFooterRecord,
    SnapshotHeaderRecord,
    VotersRecord,
    VotersRecordVoter,
)
from ottla.server.broker.metadata.features import KRAFT_VERSION, SUPPORTED_FEATURES
from ottla.server.broker.metadata.quorum import QuorumListener, Voter

_FORMAT_KRAFT_VERSION: Final = 1
"""At this level the log stores the voters and their directory ids (KIP-853)."""


def leader_change_body(node_id: int) -> bytes:
    """Encode the election of this node as the only voter."""
    voters = [LeaderChangeMessageVoter(voter_id=node_id)]
    return encode(LeaderChangeMessage(leader_id=node_id, voters=voters, granting_voters=voters), 0)


def snapshot_header_body(last_contained_log_timestamp_ms: int) -> bytes:
    """Encode a snapshot header with the timestamp of the snapshot's last record."""
    return encode(SnapshotHeaderRecord(last_contained_log_timestamp=last_contained_log_timestamp_ms), 0)


def snapshot_footer_body() -> bytes:
    """Encode the footer that marks a snapshot as complete."""
    return encode(SnapshotFooterRecord(), 0)


def kraft_version_body() -> bytes:
    """The kraft.version of a new directory."""
    return encode(KRaftVersionRecord(k_raft_version=_FORMAT_KRAFT_VERSION), 0)


def voters_body(voter: Voter) -> bytes:
    """Encode the only voter of a new directory. Kafka uses its listeners if it takes over the directory."""
    supported = SUPPORTED_FEATURES[KRAFT_VERSION]
    record = VotersRecordVoter(
        voter_id=voter.node_id,
        voter_directory_id=voter.directory_id,
        endpoints=[Endpoint(name=one.name, host=one.host, port=one.port) for one in voter.listeners],
        k_raft_version_feature=KRaftVersionFeature(
            min_supported_version=supported.min_level, max_supported_version=supported.max_level
        ),
    )
    return encode(VotersRecord(voters=[record]), 0)


def kraft_version_level(body: bytes | None) -> int:
    """Return the kraft.version in a record, or 0 without one. Raises `DecodeError`."""
    return 0 if body is None else decode(KRaftVersionRecord, 0, body).k_raft_version


def quorum_voter(body: bytes | None, node_id: int, directory_id: bytes) -> Voter:
    """Return this node's entry in the voters record, or an entry without listeners if it has none."""
    voters = [] if body is None else decode(VotersRecord, 0, body).voters
    for voter in voters:
        if voter.voter_id == node_id:
            listeners = [QuorumListener(one.name, one.host, one.port) for one in voter.endpoints]
            return Voter(node_id, voter.voter_directory_id, listeners)
    return Voter(node_id, directory_id, ())
