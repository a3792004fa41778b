"""`quorum-state`: the file in which a KRaft node persists its leader epoch, so that epochs never repeat.

It is one line of JSON without a trailing newline. Clusters with voters in their log (KIP-853) use version 1. An
existing version 0 file keeps its version.
"""

import json
from typing import Final, NamedTuple

from ottla.common.inputs.wording import shortened
from ottla.model import format_uuid
from ottla.server.storage.fs.file_names import QUORUM_STATE
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.checkpoint_files import REASON_LENGTH

NO_NODE: Final = -1


class CorruptQuorumState(ValueError):
    """The file is invalid. As in Kafka, startup fails: a guessed epoch could be a reused one."""


class QuorumState(NamedTuple):
    """The leader, its epoch and this node's vote. Before the first election there is epoch 0 and no leader."""

    leader_id: int = NO_NODE
    leader_epoch: int = 0
    voted_id: int = NO_NODE
    voted_directory_id: str = format_uuid(bytes(16))
    data_version: int = 1
    cluster_id: str = ""
    applied_offset: int = 0
    current_voters: tuple[int, ...] | None = ()

    def elected(self, leader_id: int, leader_epoch: int) -> QuorumState:
        """Return the state after `leader_id` won the election of `leader_epoch`."""
        return self._replace(leader_id=leader_id, leader_epoch=leader_epoch, voted_id=NO_NODE)


def parse_quorum_state(text: str) -> QuorumState:
    """Read the file's content. Raises `CorruptQuorumState`."""
    try:
        values = json.loads(text)
        version = int(values["data_version"])
        if version not in (0, 1):
            raise CorruptQuorumState(f"unsupported data_version {version} (expected 0 or 1)")
        voters = values.get("currentVoters", [])
        return QuorumState(
            leader_id=int(values["leaderId"]),
            leader_epoch=int(values["leaderEpoch"]),
            voted_id=int(values["votedId"]),
            voted_directory_id=str(values.get("votedDirectoryId", format_uuid(bytes(16)))),
            data_version=version,
            cluster_id=str(values.get("clusterId", "")),
            applied_offset=int(values.get("appliedOffset", 0)),
            current_voters=None if voters is None else tuple(int(voter["voterId"]) for voter in voters),
        )
    except (json.JSONDecodeError, KeyError, TypeError, ValueError) as error:
        raise CorruptQuorumState(f"{QUORUM_STATE} cannot be read: {error}") from error


def format_quorum_state(state: QuorumState) -> str:
    """Return the file's content, keys in Kafka's order."""
    values: dict[str, object]
    if state.data_version == 0:
        voters = state.current_voters
        values = {
            "clusterId": state.cluster_id,
            "leaderId": state.leader_id,
            "leaderEpoch": state.leader_epoch,
            "votedId": state.voted_id,
            "appliedOffset": state.applied_offset,
            "currentVoters": None if voters is None else [{"voterId": voter} for voter in voters],
        }
    else:
        values = {
            "leaderId": state.leader_id,
            "leaderEpoch": state.leader_epoch,
            "votedId": state.voted_id,
            "votedDirectoryId": state.voted_directory_id,
        }
    values["data_version"] = state.data_version
    return json.dumps(values, separators=(",", ":"))


def read_quorum_state(filesystem: FileSystem, path: str) -> QuorumState | None:
    """Return the stored state, or None if there is no file. Raises `CorruptQuorumState`, `OSError`."""
    if not filesystem.exists(path):
        return None
    try:
        return parse_quorum_state(filesystem.read(path).decode())
    except (CorruptQuorumState, UnicodeDecodeError) as error:
        cause = shortened(str(error.__cause__ or error), REASON_LENGTH)
        raise CorruptQuorumState(f"{path} cannot be read: {cause}") from error


def write_quorum_state(filesystem: FileSystem, path: str, state: QuorumState) -> None:
    """Store the state; durable on return. Raises `OSError`."""
    filesystem.replace(path, format_quorum_state(state).encode())
