"""The `Peers` calls of share groups and retention as `Steps`, with timeouts and retries."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from ottla.common.clock import Clock, Timers
from ottla.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    KafkaError,
    NetworkException,
    NotCoordinator,
    NotLeaderOrFollower,
)
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.server.broker.runtime.empty_offsets import EmptyOffsets
from ottla.server.broker.runtime.peers import PartitionRef, Peers, Positions
from ottla.server.broker.runtime.share_state import ShareState, StateCall
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise

BACKOFF_MS: Final = 100
CONCURRENT_CALLS: Final = 128
INSPECTION_READS_BYTES: Final = (1024, *[64 * 1024] * 16)
"""The size of each read in one search for empty offsets. The first is enough to pass a few markers."""
_TRANSIENT: Final = (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    NetworkException,
    NotCoordinator,
    NotLeaderOrFollower,
)

type Send[CallT, T] = Callable[[CallT, Callable[[T | KafkaError], None]], None]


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
        return self._call_all(partial(self.peers.list_offset, LATEST_TIMESTAMP), partitions)

    def start_offsets(self, partitions: Sequence[TopicPartition]) -> Steps[list[int | KafkaError]]:
        return self._call_all(partial(self.peers.list_offset, EARLIEST_TIMESTAMP), partitions)

    def positions(self, partitions: Sequence[PartitionRef]) -> Steps[dict[int, Positions]]:
        """Return the groups' positions in these partitions, by the broker that stores them."""
        node_ids = self.peers.coordinator_ids()
        send: Send[int, Positions] = partial(self.peers.positions, partitions)
        replies = yield from self._call_all(send, node_ids)
        return {
            node_id: reply if isinstance(reply, Positions) else Positions(is_complete=False)
            for node_id, reply in zip(node_ids, replies, strict=True)
        }

    def empty_offsets(
        self, partition: PartitionRef, offsets: range, *, until_record: bool = False
    ) -> Steps[EmptyOffsets]:
        """Ask the partition's leader which of these offsets hold no record.

        The search ends early after `INSPECTION_READS_BYTES`, at an open transaction or at an error, and with
        `until_record` also at the first record. The result says how far it has come.
        """
        found = EmptyOffsets.nothing_inspected(offsets.start)
        for max_bytes in INSPECTION_READS_BYTES:
            rest = range(found.inspected.stop, offsets.stop)
            has_found_record = found.first_record in found.inspected
            if not rest or (until_record and has_found_record):
                break
            send: Send[int, EmptyOffsets] = partial(self.peers.read_empty_offsets, partition, rest)
            (more,) = yield from self._call_all(send, [max_bytes])
            if isinstance(more, KafkaError) or not more.inspected:
                break
            found = found.followed_by(more)
            yield
        return found

    def produce(self, partition: TopicPartition, batch: bytes) -> Steps[list[int | KafkaError]]:
        return self._call_all(partial(self.peers.produce, partition), [batch])

    def sleep(self, milliseconds: int) -> Steps[None]:
        return Promise[None]().wait_until(self.timers, self.clock.monotonic() + milliseconds / 1000, None)

    def _call_all[CallT, T](self, send: Send[CallT, T], calls: Sequence[CallT]) -> Steps[list[T | KafkaError]]:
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
