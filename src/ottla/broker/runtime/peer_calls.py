"""The `Peers` calls of share groups as `Steps`, with timeouts and retries."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeVar

from ottla.broker.runtime.peers import Peers
from ottla.broker.runtime.share_state import ShareState, StateCall
from ottla.broker.runtime.time_slices import Steps
from ottla.broker.runtime.waiting import Promise
from ottla.clock import Clock, Timers
from ottla.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    KafkaError,
    NetworkException,
    NotCoordinator,
    NotLeaderOrFollower,
)
from ottla.model import TopicPartition

BACKOFF_MS: Final = 100
CONCURRENT_CALLS: Final = 128
_TRANSIENT: Final = (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    NetworkException,
    NotCoordinator,
    NotLeaderOrFollower,
)

T = TypeVar("T")
CallT = TypeVar("CallT")
Send = Callable[[CallT, Callable[[T | KafkaError], None]], None]


class PeerCalls(NamedTuple):
    """A call that has no definite result after `timeout_ms` gives `CoordinatorNotAvailable`."""

    peers: Peers
    timers: Timers
    clock: Clock
    timeout_ms: int
    is_wanted: Callable[[], bool]
    """Nothing is sent once this is false, because the caller has lost its role."""

    def state(self, calls: Sequence[StateCall]) -> Steps[list[ShareState | KafkaError]]:
        return self._call_all(self.peers.share_state, calls)

    def end_offsets(self, partitions: Sequence[TopicPartition]) -> Steps[list[int | KafkaError]]:
        return self._call_all(self.peers.end_offset, partitions)

    def produce(self, partition: TopicPartition, batch: bytes) -> Steps[list[int | KafkaError]]:
        return self._call_all(partial(self.peers.produce, partition), [batch])

    def sleep(self, milliseconds: int) -> Steps[None]:
        return Promise[None]().wait_until(self.timers, self.clock.monotonic() + milliseconds / 1000, None)

    def _call_all(self, send: Send[CallT, T], calls: Sequence[CallT]) -> Steps[list[T | KafkaError]]:
        deadline = self.clock.monotonic() + self.timeout_ms / 1000
        unknown = CoordinatorNotAvailable()
        results: list[T | KafkaError] = [unknown] * len(calls)
        todo = list(range(len(calls)))
        while todo and self.is_wanted() and self.clock.monotonic() < deadline:
            replies: dict[int, Promise[T | KafkaError]] = {index: Promise() for index in todo[:CONCURRENT_CALLS]}
            del todo[:CONCURRENT_CALLS]
            for index, reply in replies.items():
                send(calls[index], reply.resolve)
            for index, reply in replies.items():
                result = yield from reply.wait_until(self.timers, deadline, unknown)
                if isinstance(result, _TRANSIENT):
                    todo.append(index)
                else:
                    results[index] = result
            if not todo or todo[-1] not in replies:  # a long list is limited by its slowest call, not by its length
                deadline = self.clock.monotonic() + self.timeout_ms / 1000
            elif self.clock.monotonic() < deadline:
                yield from self.sleep(BACKOFF_MS)
        return results
