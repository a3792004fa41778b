"""Turn the results of administrative requests into lines of the audit log."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum

from ottla.acls import Acl, Permission
from ottla.common.config.broker_settings import broker_setting
from ottla.common.config.redaction import hide_private_keys
from ottla.common.config.resource_type import ResourceType
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError, RequestTimedOut
from ottla.server.broker.metadata.decision import Committed
from ottla.server.broker.metadata.scram_users import ScramMechanism
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security.audit import AuditEntry, log_change, topic_created, topic_deleted, topic_grown
from ottla.server.dialects.kafka.responses import RequestContext, map_in_steps
lazy from ottla.common.config.alter import ConfigOperation
lazy from ottla.common.security.acl_checks import acl_problems
lazy from ottla.server.broker.metadata.alter_acls import CreateAclsResults, DeleteAclsResults
lazy from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration, QuotaResults
lazy from ottla.server.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
lazy from ottla.server.broker.metadata.alter_scram_users import CredentialAlteration, CredentialDeletion, ScramResults
lazy from ottla.server.broker.metadata.create_partitions import CreatePartitionsResults, GrownTopic
lazy from ottla.server.broker.metadata.create_topics import CreateTopicsResults
lazy from ottla.server.broker.metadata.delete_topics import DeletedTopic
lazy from ottla.server.broker.metadata.reassign_partitions import ReassignmentResults, RequestedReassignment
lazy from ottla.server.broker.metadata.records import DelegationTokenRecord

type Entries = Iterator[AuditEntry]


def log_request(context: RequestContext, action: str, **fields: object) -> None:
    """Log what a client's request has changed. Requests between a cluster's brokers are routine, and get no line."""
    if not context.is_from_broker:
        log_change(AuditEntry(action, fields), context.principal, context.peer.host)


def audited[T](
    context: RequestContext,
    change: Steps[Committed[T]],
    describe: Callable[[T], Iterable[AuditEntry]],
    *,
    validate_only: bool = False,
) -> Steps[Committed[T]]:
    """Run a metadata change, and log what `describe` finds in its result as soon as it is in effect."""
    if validate_only:
        return (yield from change)
    principal, host, api_key = context.principal, context.peer.host, context.api_key
    try:
        committed = yield from change
    except RequestTimedOut:
        fields = {"api": ApiKey(api_key).name}
        log_change(AuditEntry("change timed out, but may take effect", fields, logging.WARNING), principal, host)
        raise
    yield from map_in_steps(describe(committed.result), lambda entry: log_change(entry, principal, host))
    return committed


def created_topics(results: CreateTopicsResults) -> Entries:
    return (topic_created(one.name, one.num_partitions) for one in results.values() if not isinstance(one, KafkaError))


def grown_topics(topics: Sequence[GrownTopic], errors: CreatePartitionsResults) -> Entries:
    return (topic_grown(topic.name, topic.count) for topic in topics if errors[topic.name] is None)


def deleted_topics(results: Sequence[DeletedTopic]) -> Entries:
    return (topic_deleted(one.name) for one in results if one.name and one.error is None)


def reassigned(requested: Sequence[RequestedReassignment], errors: ReassignmentResults) -> Entries:
    results = zip(requested, errors, strict=True)
    return (AuditEntry("partition reassigned", one._asdict()) for one, error in results if error is None)


def created_token(token: DelegationTokenRecord) -> Entries:
    yield AuditEntry("delegation token created", {"token_id": token.token_id, "owner": token.owner})


def changed_token_expiry(timestamp_ms: int) -> Entries:
    yield AuditEntry("delegation token expiry changed", {"expiry_timestamp_ms": timestamp_ms})


def created_acls(acls: Sequence[Acl], errors: CreateAclsResults) -> Entries:
    for acl in (acl for acl, error in zip(acls, errors, strict=True) if error is None):
        if acl.permission is Permission.DENY and (problem := next(acl_problems(acl), None)):
            yield AuditEntry("ACL created", {**_acl_fields(acl), "may_never_match": problem}, logging.WARNING)
        else:
            yield AuditEntry("ACL created", _acl_fields(acl))


def deleted_acls(results: DeleteAclsResults) -> Entries:
    acls = dict.fromkeys(acl for found in results if not isinstance(found, KafkaError) for acl in found)
    return (AuditEntry("ACL deleted", _acl_fields(acl)) for acl in acls)


def _acl_fields(acl: Acl) -> dict[str, str]:
    return {f"acl_{key}": value.name if isinstance(value, IntEnum) else value for key, value in acl._asdict().items()}


def altered_users(alterations: Sequence[CredentialAlteration], errors: ScramResults) -> Entries:
    for one in alterations:
        if errors[one.name] is None:
            action = "password deleted" if isinstance(one, CredentialDeletion) else "password set"
            mechanism = ScramMechanism(one.mechanism).name.replace("_", "-")
            yield AuditEntry(action, {"user": one.name, "mechanism": mechanism})


def altered_quotas(alterations: Sequence[QuotaAlteration], results: QuotaResults) -> Entries:
    changes = {frozenset(one.entity.items()): one.changes for one in alterations}
    for entity, error in results:
        names = {kind.replace("-", "_"): "<default>" if name is None else name for kind, name in entity.items()}
        for key, value in changes[frozenset(entity.items())] if error is None else ():
            yield AuditEntry("quota changed", {**names, "quota": key, "value": "(removed)" if value is None else value})


def altered_configs(alterations: Sequence[ConfigAlteration], errors: AlterConfigsResults) -> Entries:
    for one in (one for one, error in zip(alterations, errors, strict=True) if error is None):
        resource = {"resource": f"{ResourceType(one.resource_type).name}:{one.name}"}
        if one.replaces:
            yield AuditEntry("all settings replaced", resource)
        for key, code, value in one.changes:
            operation = ConfigOperation.SET if one.replaces else ConfigOperation(code)
            fields = {"setting": key, "operation": operation.name, "value": _shown(one.resource_type, key, value)}
            yield AuditEntry("setting changed", resource | fields)


def _shown(resource_type: int, key: str, value: str | None) -> str:
    """Only brokers have secret settings. An unknown one counts as secret, as in DescribeConfigs."""
    if resource_type == ResourceType.BROKER and ((setting := broker_setting(key)) is None or setting.sensitive):
        return "(hidden)"
    return hide_private_keys(value or "")
