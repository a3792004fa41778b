"""The error that a read-only broker returns for changes.

No client retries POLICY_VIOLATION, unlike KAFKA_STORAGE_ERROR or NOT_LEADER_OR_FOLLOWER, and clients show its message,
unlike that of an authorization error. Transient state is still accepted and kept in memory: group members, producer ids
and logger levels.
"""

from ottla.errors import PolicyViolation


def refuse_change() -> PolicyViolation:
    """Return the error for a rejected change."""
    return PolicyViolation("this broker serves its data read-only: nothing is written")
