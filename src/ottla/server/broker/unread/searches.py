"""`Searches`: runs the searches for unread records in the background.

There are two kinds of search: the review of a deletion, and the count of the records after expired offsets. Both ask
other brokers and wait for the answers, while the broker goes on serving requests.
"""

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.runtime.peers import Peers
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.view import BrokerView

CALL_TIMEOUT_MS: Final = 5_000
"""How long a search waits for one call to a coordinator or a leader, including the retries of that call.

A review makes several calls, and begins none after `guard.REVIEW_SECONDS`. Keep this timeout well below that limit, or
one silent broker uses up a whole review.
"""

_log = logging.getLogger(__name__)


class Searches:
    def __init__(self, broker: BrokerView, peers: Peers) -> None:
        self._broker = broker
        self.is_closed = False
        self.calls = PeerCalls(peers, broker.timers, broker.clock, CALL_TIMEOUT_MS, lambda: not self.is_closed)
        """The calls to coordinators and leaders, which may be on this broker or on another."""

    def close(self) -> None:
        """Send no further call, so that the running searches end soon."""
        self.is_closed = True

    def bind_to_partitions[T](self, values: Mapping[TopicPartition, T]) -> dict[Partition, T]:
        """Return the values keyed by `Partition` instead of by name, without the partitions that do not exist.

        Call this before a search first waits. During a wait, a topic may be deleted and created again under the same
        name. A search that went by the name would then apply an offset of the old topic to the records of the new one.
        """
        by_partition = {}
        for name, value in values.items():
            with suppress(UnknownTopicOrPartition):
                partition = self._broker.topics.get(name.topic).any_partition(name.partition)
                by_partition[partition] = value
        return by_partition

    def run(self, search: Steps[None], done: Callable[[], None]) -> None:
        """Start a search. `done` is called even if the search fails, or else retention would wait for ever."""

        def fail(error: Exception) -> None:
            _log.error("the search for unread records failed", exc_info=error)
            done()

        self._broker.time_slices.run(search, lambda _: done(), fail)
