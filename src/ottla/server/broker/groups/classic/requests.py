"""Version-independent requests and results of the classic protocol. Each reply callback is called once."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ottla.errors import KafkaError
from ottla.server.broker.groups.member_log import LEFT

NO_GENERATION = -1


class AssignmentProtocol(NamedTuple):
    """An assignor that a member supports, with its metadata for the leader."""

    name: str
    metadata: bytes


class JoiningMember(NamedTuple):
    """A member as listed in the leader's JoinGroup response."""

    member_id: str
    group_instance_id: str | None
    metadata: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinRequest:
    """A JoinGroup request."""

    group_id: str
    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    """As Kafka shows it: `/` and the address."""
    session_timeout_ms: int
    rebalance_timeout_ms: int
    protocol_type: str
    protocols: Sequence[AssignmentProtocol]
    must_know_member_id: bool = True
    """Whether a new member must rejoin with an issued member id (KIP-394)."""
    can_skip_assignment: bool = True
    """Whether a returning static leader supports skipping the assignment (KIP-814)."""
    reason: str | None = None
    """The client's own explanation, for the log (KIP-800)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinOutcome:
    """The new generation, or an error."""

    member_id: str
    error: KafkaError | None = None
    generation_id: int = NO_GENERATION
    protocol_type: str | None = None
    protocol_name: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    members: Sequence[JoiningMember] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncRequest:
    """A SyncGroup request. The leader's contains all assignments."""

    group_id: str
    member_id: str
    group_instance_id: str | None
    generation_id: int
    protocol_type: str | None
    protocol_name: str | None
    assignments: Mapping[str, bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncOutcome:
    """A member's assignment, or an error."""

    error: KafkaError | None = None
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignment: bytes = b""


class LeavingMember(NamedTuple):
    """A member to remove. `member_id` is empty when an administrator removes it by instance id."""

    member_id: str
    group_instance_id: str | None
    reason: str | None = None
    """The client's own explanation, for the log (KIP-800)."""

    @property
    def cause(self) -> str:
        return LEFT if self.member_id else "an administrator removed it"


class LeaveOutcome(NamedTuple):
    """The result for one `LeavingMember`."""

    member_id: str
    group_instance_id: str | None
    error: KafkaError | None


type JoinReply = Callable[[JoinOutcome], None]
type SyncReply = Callable[[SyncOutcome], None]
