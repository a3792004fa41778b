"""Close the connections of a deleted user.

A password is checked only at the login, and a consumer's connection is never idle, so in Kafka a deleted user can go on
reading for ever. Every broker of a cluster replays the deletion, and closes its own connections.
"""

import logging
from collections.abc import Callable

from ottla.server.broker.broker import Broker
from ottla.server.broker.security.credentials import mechanism_id

type Finish = Callable[[], None]
"""Closes a connection once it has answered the requests that are under way."""

_log = logging.getLogger(__name__)


class ScramLogins:
    """The open connections of one listener that have logged in with a stored password or a delegation token."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._connections: dict[tuple[str, int | None], set[Finish]] = {}
        broker.image.scram_users.removal_watchers.append(self._close_connections)

    def add(self, user: str, mechanism: str | None, finish: Finish) -> Callable[[], None]:
        """Call `finish` when this password is deleted. Returns the function that cancels that.

        `mechanism` is None for a delegation token, which ends with the last password of its owner.
        """
        credential = user, None if mechanism is None else mechanism_id(mechanism)
        connections = self._connections.setdefault(credential, set())
        connections.add(finish)
        return lambda: connections.discard(finish)

    def _close_connections(self, user: str, mechanism: int) -> None:
        connections = self._connections.pop((user, mechanism), set())
        if not self._broker.image.scram_users.of(user):
            connections |= self._connections.pop((user, None), set())
        if not connections:
            return
        _log.info("closing the connections of a deleted user", extra={"user": user, "connections": len(connections)})
        for finish in connections:
            # Not at once: the deletion is being replayed, perhaps within a request of this very connection.
            self._broker.timers.call_at(self._broker.clock.monotonic(), finish)
