"""The audit log: one line for each administrative change, and for each request that destroys records or offsets.

It never holds a secret.
"""

import logging
from collections.abc import Mapping
from typing import Final, NamedTuple

UNKNOWN_HOST: Final = "-"

_log = logging.getLogger("ottla.broker.security.audit")  # the manual gives this name, and operators search for it


class AuditEntry(NamedTuple):
    """What was changed. `fields` become fields of the log line."""

    action: str
    fields: Mapping[str, object]
    level: int = logging.INFO


def log_change(entry: AuditEntry, principal: str, host: str = UNKNOWN_HOST) -> None:
    """Log a change with the principal and address that requested it."""
    _log.log(entry.level, entry.action, extra={"principal": principal, "peer": host, **entry.fields})


def topic_created(name: str, partitions: int) -> AuditEntry:
    return AuditEntry("topic created", {"topic": name, "partitions": partitions})


def topic_grown(name: str, partitions: int) -> AuditEntry:
    return AuditEntry("partitions added", {"topic": name, "partitions": partitions})


def topic_deleted(name: str) -> AuditEntry:
    return AuditEntry("topic deleted", {"topic": name})
