"""Kafka's error codes as exceptions, one class per code.

The class name is Kafka's error name in CamelCase: `OFFSET_OUT_OF_RANGE` is `OffsetOutOfRange`. `error.code` and
`error_for_code` convert to and from the wire.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

NONE: Final = 0
"""The code for success, which has no exception."""

_MAX_MESSAGE_CHARACTERS: Final = 8_000
"""A message may quote a request's ids, but must fit in a protocol string of 32,767 bytes."""


class KafkaError(Exception):
    """Base class of all errors in Kafka's protocol.

    Attributes:
        code: The error code on the wire.
        name: Kafka's name for the code.
        retriable: Whether the same request may succeed later.
        sentence: A general description of the code.
        message: The details of this occurrence, or None.
    """

    code: int
    name: str
    retriable: bool = False
    sentence: str

    def __init__(self, message: str | None = None) -> None:
        if isinstance(message, str) and len(message) > _MAX_MESSAGE_CHARACTERS:
            message = message[:_MAX_MESSAGE_CHARACTERS] + "..."
        super().__init__(message)
        self.message = message

    def __init_subclass__(cls, code: int | None = None, name: str | None = None) -> None:
        """Set a subclass's code and name. Only classes with a code appear in `ERRORS`."""
        super().__init_subclass__()
        if code is not None and name is not None:
            cls.code = code
            cls.name = name

    def __str__(self) -> str:
        return self.message if self.message is not None else self.sentence


class RetriableError(KafkaError):
    """Errors after which the same request may succeed later."""

    retriable = True


class InvalidMetadataError(RetriableError):
    """Errors after which a client refreshes its metadata before it tries again."""


class RecordValidationFailed(KafkaError):
    """A batch was rejected because of individual records (KIP-467).

    Args:
        error: The cause, whose code this error takes.
        record_errors: Pairs of record index within the batch and message.
    """

    def __init__(self, error: KafkaError, record_errors: Sequence[tuple[int, str | None]]) -> None:
        super().__init__(error.message)
        self.code = error.code
        self.name = error.name
        self.retriable = error.retriable
        self.sentence = error.sentence
        self.record_errors = record_errors


class UnknownServerError(KafkaError, code=-1, name="UNKNOWN_SERVER_ERROR"):
    sentence = "The broker had an unexpected error; see its log."


class OffsetOutOfRange(KafkaError, code=1, name="OFFSET_OUT_OF_RANGE"):
    sentence = "The offset is outside the partition's range of offsets."


class CorruptMessage(RetriableError, code=2, name="CORRUPT_MESSAGE"):
    sentence = "The record batch fails its checksum, is truncated, or has invalid sizes."


class UnknownTopicOrPartition(InvalidMetadataError, code=3, name="UNKNOWN_TOPIC_OR_PARTITION"):
    sentence = "The topic or partition does not exist on this broker."


class InvalidFetchSize(KafkaError, code=4, name="INVALID_FETCH_SIZE"):
    sentence = "The fetch size is invalid."


class LeaderNotAvailable(InvalidMetadataError, code=5, name="LEADER_NOT_AVAILABLE"):
    sentence = "The partition has no leader at the moment."


class NotLeaderOrFollower(InvalidMetadataError, code=6, name="NOT_LEADER_OR_FOLLOWER"):
    sentence = "This broker is not the partition's leader, nor a replica that may serve the request."


class RequestTimedOut(RetriableError, code=7, name="REQUEST_TIMED_OUT"):
    sentence = "The request timed out."


class BrokerNotAvailable(KafkaError, code=8, name="BROKER_NOT_AVAILABLE"):
    sentence = "The broker cannot be reached."


class ReplicaNotAvailable(InvalidMetadataError, code=9, name="REPLICA_NOT_AVAILABLE"):
    sentence = "No replica of the partition is available on this broker."


class MessageTooLarge(KafkaError, code=10, name="MESSAGE_TOO_LARGE"):
    sentence = "A record or batch is larger than the topic allows."


class StaleControllerEpoch(KafkaError, code=11, name="STALE_CONTROLLER_EPOCH"):
    sentence = "The request comes from a controller that has been replaced."


class OffsetMetadataTooLarge(KafkaError, code=12, name="OFFSET_METADATA_TOO_LARGE"):
    sentence = "The metadata text of a committed offset is longer than the broker allows."


class NetworkException(InvalidMetadataError, code=13, name="NETWORK_EXCEPTION"):
    sentence = "The connection was lost before the response arrived."


class CoordinatorLoadInProgress(RetriableError, code=14, name="COORDINATOR_LOAD_IN_PROGRESS"):
    sentence = "The coordinator is still loading its state."


class CoordinatorNotAvailable(RetriableError, code=15, name="COORDINATOR_NOT_AVAILABLE"):
    sentence = "There is no coordinator for this group or transactional id at the moment."


class NotCoordinator(RetriableError, code=16, name="NOT_COORDINATOR"):
    sentence = "The coordinator of this group or transactional id has moved, or cannot access its log."


class InvalidTopicException(KafkaError, code=17, name="INVALID_TOPIC_EXCEPTION"):
    sentence = "The topic name is not allowed, or the topic may not be used in this way."


class RecordListTooLarge(KafkaError, code=18, name="RECORD_LIST_TOO_LARGE"):
    sentence = "The batch is larger than a segment of the topic's log may be."


class NotEnoughReplicas(RetriableError, code=19, name="NOT_ENOUGH_REPLICAS"):
    sentence = "Fewer replicas are in sync than `min.insync.replicas` requires; nothing was written."


class NotEnoughReplicasAfterAppend(RetriableError, code=20, name="NOT_ENOUGH_REPLICAS_AFTER_APPEND"):
    sentence = "The records were written, but fewer replicas are in sync than `min.insync.replicas` requires."


class InvalidRequiredAcks(KafkaError, code=21, name="INVALID_REQUIRED_ACKS"):
    sentence = "`acks` is neither 0, 1 nor -1."


class IllegalGeneration(KafkaError, code=22, name="ILLEGAL_GENERATION"):
    sentence = "The member's generation is not the group's current one."


class InconsistentGroupProtocol(KafkaError, code=23, name="INCONSISTENT_GROUP_PROTOCOL"):
    sentence = "The member's protocol type or its protocols do not match those of the group."


class InvalidGroupId(KafkaError, code=24, name="INVALID_GROUP_ID"):
    sentence = "The group id is empty or otherwise not allowed."


class UnknownMemberId(KafkaError, code=25, name="UNKNOWN_MEMBER_ID"):
    sentence = "The group has no member with this id."


class InvalidSessionTimeout(KafkaError, code=26, name="INVALID_SESSION_TIMEOUT"):
    sentence = "The session timeout is outside the range that the broker allows."


class RebalanceInProgress(KafkaError, code=27, name="REBALANCE_IN_PROGRESS"):
    sentence = "The group is rebalancing; the member should rejoin."


class InvalidCommitOffsetSize(KafkaError, code=28, name="INVALID_COMMIT_OFFSET_SIZE"):
    sentence = "The committed offsets are too large to be stored as one batch."


class TopicAuthorizationFailed(KafkaError, code=29, name="TOPIC_AUTHORIZATION_FAILED"):
    sentence = "The principal is not authorized for this operation on the topic."


class GroupAuthorizationFailed(KafkaError, code=30, name="GROUP_AUTHORIZATION_FAILED"):
    sentence = "The principal is not authorized for this operation on the group."


class ClusterAuthorizationFailed(KafkaError, code=31, name="CLUSTER_AUTHORIZATION_FAILED"):
    sentence = "The principal is not authorized for this operation on the cluster."


class InvalidTimestamp(KafkaError, code=32, name="INVALID_TIMESTAMP"):
    sentence = "A record's timestamp is outside the range that the topic allows."


class UnsupportedSaslMechanism(KafkaError, code=33, name="UNSUPPORTED_SASL_MECHANISM"):
    sentence = "The broker does not offer this SASL mechanism."


class IllegalSaslState(KafkaError, code=34, name="ILLEGAL_SASL_STATE"):
    sentence = "The request is not valid in the current SASL state."


class UnsupportedVersion(KafkaError, code=35, name="UNSUPPORTED_VERSION"):
    sentence = "The broker does not support this version of the request."


class TopicAlreadyExists(KafkaError, code=36, name="TOPIC_ALREADY_EXISTS"):
    sentence = "A topic of this name exists already."


class InvalidPartitions(KafkaError, code=37, name="INVALID_PARTITIONS"):
    sentence = "The number of partitions is invalid."


class InvalidReplicationFactor(KafkaError, code=38, name="INVALID_REPLICATION_FACTOR"):
    sentence = "The replication factor is not positive or exceeds the number of brokers."


class InvalidReplicaAssignment(KafkaError, code=39, name="INVALID_REPLICA_ASSIGNMENT"):
    sentence = "The replica assignment is inconsistent or names unknown brokers."


class InvalidConfig(KafkaError, code=40, name="INVALID_CONFIG"):
    sentence = "A setting is unknown or has an invalid value."


class NotController(RetriableError, code=41, name="NOT_CONTROLLER"):
    sentence = "This broker is not the controller."


class InvalidRequest(KafkaError, code=42, name="INVALID_REQUEST"):
    sentence = "The request is malformed or inconsistent."


class UnsupportedForMessageFormat(KafkaError, code=43, name="UNSUPPORTED_FOR_MESSAGE_FORMAT"):
    sentence = "The stored message format does not support this request."


class PolicyViolation(KafkaError, code=44, name="POLICY_VIOLATION"):
    sentence = "A policy of the cluster forbids the request."


class OutOfOrderSequenceNumber(KafkaError, code=45, name="OUT_OF_ORDER_SEQUENCE_NUMBER"):
    sentence = "The producer's sequence number does not follow the last one."


class DuplicateSequenceNumber(KafkaError, code=46, name="DUPLICATE_SEQUENCE_NUMBER"):
    sentence = "The batch is a duplicate whose offset is no longer known."


class InvalidProducerEpoch(KafkaError, code=47, name="INVALID_PRODUCER_EPOCH"):
    sentence = "The producer's epoch is older than the newest one known."


class InvalidTxnState(KafkaError, code=48, name="INVALID_TXN_STATE"):
    sentence = "The transaction is in a state that does not allow this step."


class InvalidProducerIdMapping(KafkaError, code=49, name="INVALID_PRODUCER_ID_MAPPING"):
    sentence = "The producer id does not belong to this transactional id."


class InvalidTransactionTimeout(KafkaError, code=50, name="INVALID_TRANSACTION_TIMEOUT"):
    sentence = "The transaction timeout is not positive or above the broker's maximum."


class ConcurrentTransactions(RetriableError, code=51, name="CONCURRENT_TRANSACTIONS"):
    sentence = "Another operation on the same transaction is in progress."


class TransactionCoordinatorFenced(KafkaError, code=52, name="TRANSACTION_COORDINATOR_FENCED"):
    sentence = "The coordinator that sent the marker has been replaced."


class TransactionalIdAuthorizationFailed(KafkaError, code=53, name="TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
    sentence = "The principal may not use this transactional id."


class SecurityDisabled(KafkaError, code=54, name="SECURITY_DISABLED"):
    sentence = "Security features are disabled on this broker."


class OperationNotAttempted(KafkaError, code=55, name="OPERATION_NOT_ATTEMPTED"):
    sentence = "The broker did not try this part of the request because another part failed."


class KafkaStorageError(InvalidMetadataError, code=56, name="KAFKA_STORAGE_ERROR"):
    sentence = "The disk or the log on it failed."


class OutOfSpace(KafkaStorageError):
    """The broker has refused a batch because of its size cap or a nearly full disk. Clients see the base class."""


class LogDirNotFound(KafkaError, code=57, name="LOG_DIR_NOT_FOUND"):
    sentence = "No such log directory exists on this broker."


class SaslAuthenticationFailed(KafkaError, code=58, name="SASL_AUTHENTICATION_FAILED"):
    sentence = "The credentials were not accepted."


class UnknownProducerId(KafkaError, code=59, name="UNKNOWN_PRODUCER_ID"):
    sentence = "The broker has no state for this producer id."


class ReassignmentInProgress(KafkaError, code=60, name="REASSIGNMENT_IN_PROGRESS"):
    sentence = "The partition's replicas are being reassigned."


class DelegationTokenAuthDisabled(KafkaError, code=61, name="DELEGATION_TOKEN_AUTH_DISABLED"):
    sentence = "Delegation tokens are disabled."


class DelegationTokenNotFound(KafkaError, code=62, name="DELEGATION_TOKEN_NOT_FOUND"):
    sentence = "The broker has no such delegation token."


class DelegationTokenOwnerMismatch(KafkaError, code=63, name="DELEGATION_TOKEN_OWNER_MISMATCH"):
    sentence = "The delegation token belongs to another principal."


class DelegationTokenRequestNotAllowed(KafkaError, code=64, name="DELEGATION_TOKEN_REQUEST_NOT_ALLOWED"):
    sentence = "Delegation tokens cannot be requested over a connection authenticated this way."


class DelegationTokenAuthorizationFailed(KafkaError, code=65, name="DELEGATION_TOKEN_AUTHORIZATION_FAILED"):
    sentence = "The principal is not authorized for this operation on the delegation token."


class DelegationTokenExpired(KafkaError, code=66, name="DELEGATION_TOKEN_EXPIRED"):
    sentence = "The delegation token has expired."


class InvalidPrincipalType(KafkaError, code=67, name="INVALID_PRINCIPAL_TYPE"):
    sentence = "The broker does not support this kind of principal."


class NonEmptyGroup(KafkaError, code=68, name="NON_EMPTY_GROUP"):
    sentence = "The group still has members."


class GroupIdNotFound(KafkaError, code=69, name="GROUP_ID_NOT_FOUND"):
    sentence = "No group with this id exists."


class FetchSessionIdNotFound(RetriableError, code=70, name="FETCH_SESSION_ID_NOT_FOUND"):
    sentence = "The broker no longer has this fetch session; the client starts a new one."


class InvalidFetchSessionEpoch(RetriableError, code=71, name="INVALID_FETCH_SESSION_EPOCH"):
    sentence = "The fetch session's epoch is not the expected one."


class ListenerNotFound(InvalidMetadataError, code=72, name="LISTENER_NOT_FOUND"):
    sentence = "The partition's leader has no listener with the name of the one that the client used."


class TopicDeletionDisabled(KafkaError, code=73, name="TOPIC_DELETION_DISABLED"):
    sentence = "Deleting topics is disabled on this broker."


class FencedLeaderEpoch(InvalidMetadataError, code=74, name="FENCED_LEADER_EPOCH"):
    sentence = "The client's leader epoch is older than the broker's."


class UnknownLeaderEpoch(RetriableError, code=75, name="UNKNOWN_LEADER_EPOCH"):
    sentence = "The client's leader epoch is newer than the broker's."


class UnsupportedCompressionType(KafkaError, code=76, name="UNSUPPORTED_COMPRESSION_TYPE"):
    sentence = "The client's version does not support the compression that the records use."


class StaleBrokerEpoch(KafkaError, code=77, name="STALE_BROKER_EPOCH"):
    sentence = "The broker's epoch is out of date."


class OffsetNotAvailable(RetriableError, code=78, name="OFFSET_NOT_AVAILABLE"):
    sentence = "The leader does not know its high watermark yet."


class MemberIdRequired(KafkaError, code=79, name="MEMBER_ID_REQUIRED"):
    sentence = "The member must join again with the id in the response."


class PreferredLeaderNotAvailable(InvalidMetadataError, code=80, name="PREFERRED_LEADER_NOT_AVAILABLE"):
    sentence = "The preferred leader is not available."


class GroupMaxSizeReached(KafkaError, code=81, name="GROUP_MAX_SIZE_REACHED"):
    sentence = "The group has reached its maximum size."


class FencedInstanceId(KafkaError, code=82, name="FENCED_INSTANCE_ID"):
    sentence = "Another member with the same group instance id has taken this one's place."


class EligibleLeadersNotAvailable(InvalidMetadataError, code=83, name="ELIGIBLE_LEADERS_NOT_AVAILABLE"):
    sentence = "None of the replicas that could lead is available."


class ElectionNotNeeded(InvalidMetadataError, code=84, name="ELECTION_NOT_NEEDED"):
    sentence = "The partition already has the requested leader."


class NoReassignmentInProgress(KafkaError, code=85, name="NO_REASSIGNMENT_IN_PROGRESS"):
    sentence = "No reassignment of this partition is under way."


class GroupSubscribedToTopic(KafkaError, code=86, name="GROUP_SUBSCRIBED_TO_TOPIC"):
    sentence = "Offsets of a topic that the group subscribes to cannot be deleted."


class InvalidRecord(KafkaError, code=87, name="INVALID_RECORD"):
    sentence = "A record breaks a rule of the topic or of the protocol."


class UnstableOffsetCommit(RetriableError, code=88, name="UNSTABLE_OFFSET_COMMIT"):
    sentence = "An open transaction has pending offset commits; retry shortly."


class ThrottlingQuotaExceeded(RetriableError, code=89, name="THROTTLING_QUOTA_EXCEEDED"):
    sentence = "The quota is used up; try again later."


class ProducerFenced(KafkaError, code=90, name="PRODUCER_FENCED"):
    sentence = "A newer producer with the same transactional id has taken over."


class ResourceNotFound(KafkaError, code=91, name="RESOURCE_NOT_FOUND"):
    sentence = "No such resource exists."


class DuplicateResource(KafkaError, code=92, name="DUPLICATE_RESOURCE"):
    sentence = "The resource exists already, or appears twice in the request."


class UnacceptableCredential(KafkaError, code=93, name="UNACCEPTABLE_CREDENTIAL"):
    sentence = "The credential does not meet the broker's requirements."


class InconsistentVoterSet(KafkaError, code=94, name="INCONSISTENT_VOTER_SET"):
    sentence = "The sender and the recipient have different voter sets."


class InvalidUpdateVersion(KafkaError, code=95, name="INVALID_UPDATE_VERSION"):
    sentence = "The new feature level is not allowed."


class FeatureUpdateFailed(KafkaError, code=96, name="FEATURE_UPDATE_FAILED"):
    sentence = "The feature levels could not be changed."


class PrincipalDeserializationFailure(KafkaError, code=97, name="PRINCIPAL_DESERIALIZATION_FAILURE"):
    sentence = "The forwarded principal could not be read."


class SnapshotNotFound(KafkaError, code=98, name="SNAPSHOT_NOT_FOUND"):
    sentence = "The requested snapshot does not exist."


class PositionOutOfRange(KafkaError, code=99, name="POSITION_OUT_OF_RANGE"):
    sentence = "The position is outside the snapshot or is not valid."


class UnknownTopicId(InvalidMetadataError, code=100, name="UNKNOWN_TOPIC_ID"):
    sentence = "This broker knows no topic with this id."


class DuplicateBrokerRegistration(KafkaError, code=101, name="DUPLICATE_BROKER_REGISTRATION"):
    sentence = "A broker with this id is registered and alive."


class BrokerIdNotRegistered(KafkaError, code=102, name="BROKER_ID_NOT_REGISTERED"):
    sentence = "No broker with this id is registered."


class InconsistentTopicId(InvalidMetadataError, code=103, name="INCONSISTENT_TOPIC_ID"):
    sentence = "The topic's id here is not the one in the request."


class InconsistentClusterId(KafkaError, code=104, name="INCONSISTENT_CLUSTER_ID"):
    sentence = "The request's cluster id is not this cluster's."


class TransactionalIdNotFound(KafkaError, code=105, name="TRANSACTIONAL_ID_NOT_FOUND"):
    sentence = "No state is kept for this transactional id."


class FetchSessionTopicIdError(RetriableError, code=106, name="FETCH_SESSION_TOPIC_ID_ERROR"):
    sentence = "The fetch session mixes topic names and topic ids."


class IneligibleReplica(KafkaError, code=107, name="INELIGIBLE_REPLICA"):
    sentence = "The new in-sync set names a replica that may not be in it."


class NewLeaderElected(KafkaError, code=108, name="NEW_LEADER_ELECTED"):
    sentence = "The partition got another leader while the request was handled."


class OffsetMovedToTieredStorage(KafkaError, code=109, name="OFFSET_MOVED_TO_TIERED_STORAGE"):
    sentence = "The offset lives in tiered storage only."


class FencedMemberEpoch(KafkaError, code=110, name="FENCED_MEMBER_EPOCH"):
    sentence = "The member's epoch is not the one the coordinator has; it must join again."


class UnreleasedInstanceId(KafkaError, code=111, name="UNRELEASED_INSTANCE_ID"):
    sentence = "Another active member still uses this group instance id."


class UnsupportedAssignor(KafkaError, code=112, name="UNSUPPORTED_ASSIGNOR"):
    sentence = "The coordinator does not offer this assignor, or the members share none."


class StaleMemberEpoch(KafkaError, code=113, name="STALE_MEMBER_EPOCH"):
    sentence = "The member's epoch is old; it should catch up by a heartbeat and try again."


class MismatchedEndpointType(KafkaError, code=114, name="MISMATCHED_ENDPOINT_TYPE"):
    sentence = "The request went to an endpoint of the wrong kind, broker instead of controller or the reverse."


class UnsupportedEndpointType(KafkaError, code=115, name="UNSUPPORTED_ENDPOINT_TYPE"):
    sentence = "This kind of endpoint is not supported."


class UnknownControllerId(KafkaError, code=116, name="UNKNOWN_CONTROLLER_ID"):
    sentence = "There is no controller with this id."


class UnknownSubscriptionId(KafkaError, code=117, name="UNKNOWN_SUBSCRIPTION_ID"):
    sentence = "The telemetry subscription is not the current one; the client asks for a new one."


class TelemetryTooLarge(KafkaError, code=118, name="TELEMETRY_TOO_LARGE"):
    sentence = "The pushed telemetry is larger than the broker accepts."


class InvalidRegistration(KafkaError, code=119, name="INVALID_REGISTRATION"):
    sentence = "The registration is not consistent with the cluster."


class TransactionAbortable(KafkaError, code=120, name="TRANSACTION_ABORTABLE"):
    sentence = "The transaction cannot continue and must be aborted by its producer."


class InvalidRecordState(KafkaError, code=121, name="INVALID_RECORD_STATE"):
    sentence = "The share group's record is in a state that does not allow this step."


class ShareSessionNotFound(RetriableError, code=122, name="SHARE_SESSION_NOT_FOUND"):
    sentence = "The broker has no such share session."


class InvalidShareSessionEpoch(RetriableError, code=123, name="INVALID_SHARE_SESSION_EPOCH"):
    sentence = "The share session's epoch is not the expected one."


class FencedStateEpoch(KafkaError, code=124, name="FENCED_STATE_EPOCH"):
    sentence = "The share group's state epoch is older than the stored one."


class InvalidVoterKey(KafkaError, code=125, name="INVALID_VOTER_KEY"):
    sentence = "The voter's directory id is not the one known for that voter."


class DuplicateVoter(KafkaError, code=126, name="DUPLICATE_VOTER"):
    sentence = "The voter is in the set already."


class VoterNotFound(KafkaError, code=127, name="VOTER_NOT_FOUND"):
    sentence = "The voter is not in the set."


class InvalidRegularExpression(KafkaError, code=128, name="INVALID_REGULAR_EXPRESSION"):
    sentence = "The regular expression is not valid."


class RebootstrapRequired(KafkaError, code=129, name="REBOOTSTRAP_REQUIRED"):
    sentence = "The client should discard its metadata and start again from its bootstrap servers."


class StreamsInvalidTopology(KafkaError, code=130, name="STREAMS_INVALID_TOPOLOGY"):
    sentence = "The streams topology is not valid."


class StreamsInvalidTopologyEpoch(KafkaError, code=131, name="STREAMS_INVALID_TOPOLOGY_EPOCH"):
    sentence = "The streams topology's epoch is not valid."


class StreamsTopologyFenced(KafkaError, code=132, name="STREAMS_TOPOLOGY_FENCED"):
    sentence = "The streams topology is older than the group's."


class ShareSessionLimitReached(RetriableError, code=133, name="SHARE_SESSION_LIMIT_REACHED"):
    sentence = "The broker has reached its limit of share sessions."


class GroupDeletionFailed(KafkaError, code=134, name="GROUP_DELETION_FAILED"):
    sentence = "The group could not be deleted."


class StreamsTopologyDescriptionUpdateFailed(KafkaError, code=135, name="STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED"):
    sentence = "The description of the streams topology could not be stored."


class ControllerIdNotRegistered(KafkaError, code=136, name="CONTROLLER_ID_NOT_REGISTERED"):
    sentence = "No controller with this id is registered."


class DecompressionLimitExceeded(InvalidRecord):
    """Records decompress to more than the limit. A producer gets `MessageTooLarge` instead."""


def _table(root: type[KafkaError]) -> Iterator[tuple[int, type[KafkaError]]]:
    for cls in root.__subclasses__():
        if "code" in cls.__dict__:
            yield cls.code, cls
        yield from _table(cls)


ERRORS: Final[Mapping[int, type[KafkaError]]] = dict(sorted(_table(KafkaError)))
"""Every error class by its code, in order of codes. 0 is not in it."""


def error_for_code(code: int, message: str | None = None) -> KafkaError | None:
    """Convert an error code into an exception.

    Args:
        code: The code in a response.
        message: The error message in the response, if any.

    Returns:
        None for 0, and an `UnknownServerError` that names the code if it is unknown.
    """
    if code == NONE:
        return None
    cls = ERRORS.get(code)
    if cls is None:
        return UnknownServerError(f"error code {code}" + (f": {message}" if message else ""))
    return cls(message)
