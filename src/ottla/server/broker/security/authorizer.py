"""Decides whether a principal may perform an operation, by the rules of Kafka's StandardAuthorizer."""

import logging
from typing import Final, final

from ottla.acls import (
    ANONYMOUS,
    CLUSTER_NAME,
    WILDCARD,
    Acl,
    Operation,
    Pattern,
    Permission,
    Resource,
    deciding_acl,
    parse_super_users,
)
from ottla.common.config.broker_config import BrokerConfig
from ottla.errors import TopicAuthorizationFailed
from ottla.server.broker.metadata.acls import AccessRules

MAX_CACHED: Final = 65_536
MAX_CACHED_NAME_LENGTH: Final = 256
"""Clients choose the names, so both the number and the size of cached decisions are bounded."""

_log = logging.getLogger(__name__)


@final
class Authorizer:
    """Authorizes against the live ACLs. Decisions are cached until any ACL changes."""

    __slots__ = ("_allows_by_default", "_decisions", "_rules", "_super_users", "version")

    def __init__(self, rules: AccessRules, config: BrokerConfig) -> None:
        self._rules = rules
        self._super_users = parse_super_users(config.text("super.users") or "")
        self._allows_by_default = config.boolean("allow.everyone.if.no.acl.found")
        self._decisions: dict[object, bool] = {}
        self.version = 0
        """Increases whenever a decision may have changed."""
        rules.on_change = self._invalidate

    def allows(self, principal: str, host: str, operation: Operation, resource: Resource, name: str) -> bool:
        """Return whether `principal`, connected from the IP address `host`, may perform the operation."""
        key: object = (principal, host, operation, resource, name)
        is_allowed = self._decisions.get(key)
        if is_allowed is None:
            is_allowed = self._decide(principal, host, operation, resource, name)
            if len(name) <= MAX_CACHED_NAME_LENGTH:
                self._remember(key, is_allowed)
        return is_allowed

    def log_denial(self, principal: str, host: str, operation: Operation, resource: Resource, name: str) -> None:
        fields = {"principal": principal, "operation": operation.name, "resource": f"{resource.name}:{name}"}
        _log.info("access denied", extra=fields | {"peer": host})

    def allows_any(self, principal: str, host: str, operation: Operation, resource: Resource) -> bool:
        """Return whether the operation is allowed on at least one possible resource of a type (KIP-679)."""
        key: object = (principal, host, operation, resource)
        is_allowed = self._decisions.get(key)
        if is_allowed is None:
            # No ACL has an empty name, so the empty name stands for a resource that only wildcards cover.
            is_allowed = self._decide(principal, host, operation, resource, "") or any(
                self._decide(principal, host, operation, resource, _example_name(acl))
                for acl in self._rules.acls()
                if acl.resource is resource and acl.applies_to(principal, host, operation)
            )
            self._remember(key, is_allowed)
        return is_allowed

    def _decide(self, principal: str, host: str, operation: Operation, resource: Resource, name: str) -> bool:
        if principal in self._super_users:
            return True
        acls = self._rules.for_principal(resource, name, principal)
        if acls is None:
            return self._allows_by_default
        acl = deciding_acl(acls, principal, host, operation)
        return acl is not None and acl.permission is Permission.ALLOW

    def _remember(self, key: object, is_allowed: bool) -> None:
        if len(self._decisions) >= MAX_CACHED:
            self._decisions.clear()
        self._decisions[key] = is_allowed

    def _invalidate(self) -> None:
        self._decisions.clear()
        self.version += 1


def require_anonymous(authorizer: Authorizer | None, host: str, operation: Operation, topic: str) -> None:
    """Authorize a client of a protocol without authentication. Raises `TopicAuthorizationFailed`."""
    if authorizer is None or authorizer.allows(ANONYMOUS, host, operation, Resource.TOPIC, topic):
        return
    if operation is Operation.CREATE and authorizer.allows(ANONYMOUS, host, operation, Resource.CLUSTER, CLUSTER_NAME):
        return
    authorizer.log_denial(ANONYMOUS, host, operation, Resource.TOPIC, topic)
    raise TopicAuthorizationFailed(f"{ANONYMOUS} needs {operation.name} permission on the topic")


def _example_name(acl: Acl) -> str:
    """Return a name that the ACL covers and that no narrower ACL for a legal topic name does."""
    return acl.name + WILDCARD if acl.pattern is Pattern.PREFIXED else acl.name
