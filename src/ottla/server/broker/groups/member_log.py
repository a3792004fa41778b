"""The log lines that say who joined or left a group and why. They have the same fields in every protocol."""

import logging
from typing import Final, Protocol

MAX_TEXT_LENGTH: Final = 255
"""Ids and reasons come from clients. Kafka's own cut their reasons to this length (KIP-800)."""

NEW_MEMBER: Final = "it is new"
LEFT: Final = "it asked to leave"
RESTORED: Final = "it joined before the data was restored"
TIMEOUTS: Final = {
    "session": "it sent no heartbeat within its session timeout",
    "revocation": "it did not give up revoked partitions within its rebalance timeout",
    "rejoin": "it did not rejoin within the rebalance timeout",
    "sync": "it did not send SyncGroup within the rebalance timeout",
}

_log = logging.getLogger(__name__)


class Member(Protocol):
    @property
    def member_id(self) -> str: ...

    @property
    def instance_id(self) -> str | None: ...

    @property
    def client_id(self) -> str: ...

    @property
    def client_host(self) -> str: ...


def log_join(group_id: str, protocol: str, member: Member, reason: str, client_reason: str | None = None) -> None:
    _write("member joined", group_id, protocol, member, reason, client_reason)


def log_leave(group_id: str, protocol: str, member: Member, reason: str, client_reason: str | None = None) -> None:
    _write("member left", group_id, protocol, member, reason, client_reason)


def log_mismatch(group_id: str, client_id: str, offered: str, expected: str) -> None:
    """Log the protocols of a member that cannot join. The response has only an error code."""
    fields = {"group": group_id, "client": client_id, "offered": offered, "expected": expected}
    _log.info("member refused: it shares no assignor with the group", extra=_shorten(fields))


def replacing(member_id: str) -> str:
    """Return why a restarted static member joined."""
    return f"it replaces static member {member_id}"


def _write(event: str, group_id: str, protocol: str, member: Member, reason: str, client_reason: str | None) -> None:
    fields = {
        "group": group_id,
        "protocol": protocol,
        "member": member.member_id,
        "instance": member.instance_id,
        "client": member.client_id,
        "host": member.client_host.removeprefix("/"),
        "reason": reason,
        "client_reason": client_reason,
    }
    _log.info(event, extra=_shorten({name: text for name, text in fields.items() if text}))


def _shorten(fields: dict[str, str]) -> dict[str, str]:
    return {name: text[:MAX_TEXT_LENGTH] for name, text in fields.items()}
