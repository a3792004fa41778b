"""Makes a change to ACLs, users, quotas or configs take effect on all brokers before it is acknowledged.

The writer announces the change with PostgreSQL's NOTIFY. Each broker then catches up and confirms its new offset in the
same way. A lost notification costs only time, because brokers also poll.
"""

import asyncio
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from ottla.server.broker.metadata import records
from ottla.server.cluster.database.sessions import Connection

_CHANNEL: Final = "ottla_metadata"
_CHANGED: Final = "changed"
_ANNOUNCED: Final = (
    records.AccessControlEntryRecord,
    records.RemoveAccessControlEntryRecord,
    records.UserScramCredentialRecord,
    records.RemoveUserScramCredentialRecord,
    records.DelegationTokenRecord,
    records.RemoveDelegationTokenRecord,
    records.ClientQuotaRecord,
    records.ConfigRecord,
    records.RemoveTopicRecord,
)


def needs_announcement(change: Iterable[records.MetadataRecord]) -> bool:
    """A new topic needs none, not even for its configs: a request for an unknown partition catches up by itself."""
    kinds = set(map(type, change))
    return records.TopicRecord not in kinds and not kinds.isdisjoint(_ANNOUNCED)


async def announce(connection: Connection) -> None:
    """Notify all brokers when the current transaction commits."""
    await connection.execute("select pg_notify($1, $2)", _CHANNEL, _CHANGED)


class Announcements:
    """One broker's end of the channel. `on_change` should lead to a catch-up and then to `confirm`."""

    def __init__(self, node_id: int, confirmation_seconds: float, on_change: Callable[[], None]) -> None:
        self.received_count = 0
        self.confirmed_count = 0
        self._node_id = node_id
        self._confirmation_seconds = confirmation_seconds
        self._on_change = on_change
        self._listening: Connection | None = None
        self._offsets: dict[int, int] = {}
        self._was_confirmed = asyncio.Event()

    async def listen(self, connection: Connection) -> None:
        if connection is not self._listening:
            await connection.add_listener(_CHANNEL, self._on_notification)
            self._listening = connection

    async def confirm(self, connection: Connection, end_offset: int, received_count: int) -> None:
        """Publish the offset that a catch-up reached. `received_count` is from before that began."""
        await connection.execute("select pg_notify($1, $2)", _CHANNEL, f"replayed {self._node_id} {end_offset}")
        self.confirmed_count = received_count

    async def wait_for(self, node_ids: Iterable[int], end_offset: int) -> None:
        """Wait briefly until these brokers have replayed the log up to an offset."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._confirmation_seconds):
                for node_id in node_ids:
                    while node_id != self._node_id and self._offsets.get(node_id, 0) < end_offset:
                        self._was_confirmed.clear()
                        await self._was_confirmed.wait()

    def _on_notification(self, connection: Connection, process_id: int, channel: str, payload: str) -> None:
        if payload == _CHANGED:
            self.received_count += 1
            self._on_change()
        elif match := re.fullmatch(r"replayed ([0-9]{1,10}) ([0-9]{1,19})", payload):
            self._offsets[int(match[1])] = int(match[2])
            self._was_confirmed.set()
