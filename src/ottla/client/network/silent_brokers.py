"""Tells a broker that has vanished from one that is only slow, by asking the other brokers.

If a broker's host loses power, nothing closes the client's connections, and a request would wait for its timeout of
30 s. A shorter timeout is no remedy, because it would also repeat the requests of a broker that is only slow. But the
cluster finds out within seconds which it is, and then no longer lists a dead broker in its metadata.

So while a connection is silent (see `connection.py`), or has been opening for as long, the client asks another broker
every half second for the list of brokers. The pool then gives up on those silent brokers that are not in the list.

The questions have connections of their own. On a shared one they could wait behind a slow write, or delay one.
"""

import asyncio
import random
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, Protocol

from ottla.client.network.connection import Connection
from ottla.client.network.dialer import fetch_brokers
from ottla.client.network.lifetime import mark_seen
from ottla.client.network.metadata import BrokerAddress
from ottla.errors import KafkaError

CHANNEL: Final = "silence"
INTERVAL_SECONDS: Final = 0.5
SOURCES: Final = 2
"""The questions are spread over this many brokers, since one may have stale metadata."""


class Pool(Protocol):
    """What `SilentBrokers` needs of `ConnectionPool`, which documents it."""

    @property
    def brokers(self) -> Mapping[int, BrokerAddress]: ...

    def silent_nodes(self) -> Collection[int]: ...

    def give_up_on_unlisted(self, listed: Mapping[int, BrokerAddress]) -> None: ...

    def open_connection_to(self, node_id: int, channel: str) -> Connection | None: ...

    async def connect_to(self, node_id: int, channel: str) -> Connection: ...


class SilentBrokers:
    """Does nothing until `watch` is called, and stops when no broker is silent."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._timer: asyncio.TimerHandle | None = None
        self._questions: dict[int, asyncio.Task[None]] = {}
        """By the node that is asked. It may have vanished too, so the next question does not wait for this one."""
        self._failed: set[int] = set()
        """The nodes whose latest question has failed."""

    def watch(self) -> None:
        """Call this when a broker has become silent."""
        if self._timer is None:
            self._ask_next()

    def stop(self) -> list[asyncio.Task[None]]:
        """Stop asking, and return the open questions, which the caller must cancel."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return list(self._questions.values())

    def _ask_next(self) -> None:
        self._timer = None
        silent = self._pool.silent_nodes()
        if not silent or len(self._pool.brokers) < 2:
            return
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(INTERVAL_SECONDS, self._ask_next)
        if (node_id := self._choose_source(silent)) is not None:
            question = self._questions[node_id] = loop.create_task(self._ask(node_id), eager_start=False)
            question.add_done_callback(mark_seen)
            question.add_done_callback(lambda _: self._questions.pop(node_id))

    def _choose_source(self, silent: Collection[int]) -> int | None:
        """Prefer a broker that responds, and then one that is connected already.

        A silent broker may be asked about the others. It could be holding a JoinGroup while its only peer vanishes.
        """
        candidates = [
            node_id
            for node_id in sorted(self._pool.brokers)
            if node_id not in self._questions and any(other != node_id for other in silent)
        ]
        responsive = [node_id for node_id in candidates if node_id not in silent and node_id not in self._failed]
        candidates = responsive or candidates
        connected = [node_id for node_id in candidates if self._pool.open_connection_to(node_id, CHANNEL)]
        return random.choice(connected if len(connected) >= SOURCES else candidates) if candidates else None

    async def _ask(self, node_id: int) -> None:
        pool = self._pool
        self._failed.add(node_id)
        with suppress(KafkaError):  # the silent request still has its own timeout
            connection = pool.open_connection_to(node_id, CHANNEL) or await pool.connect_to(node_id, CHANNEL)
            listed = await fetch_brokers(connection)
            self._failed.discard(node_id)
            pool.give_up_on_unlisted(listed)
