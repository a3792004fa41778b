"""`LocalPeers`: the `Peers` of a single broker, which calls itself."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, TypeVar

from ottla.broker.runtime.peers import AddPartitions, PartitionsReply
from ottla.broker.runtime.time_slices import Steps
from ottla.model import EPOCH_BUMP_VERSION, TopicPartition, TxnMarker

if TYPE_CHECKING:
    from ottla.broker.broker import Broker

_log = logging.getLogger(__name__)

T = TypeVar("T")


class LocalPeers:
    """Delivers each call in a later event-loop iteration, so that callers cannot depend on being local."""

    def __init__(self, broker: Broker, call_soon: Callable[[Callable[[], None]], None]) -> None:
        self._broker = broker
        self._call_soon = call_soon

    def add_partitions_to_txn(self, request: AddPartitions, reply: PartitionsReply) -> None:
        self._deliver(self._broker.transactions.add_partitions(request, EPOCH_BUMP_VERSION), reply)

    def write_txn_markers(
        self, marker: TxnMarker, partitions: Collection[TopicPartition], reply: PartitionsReply
    ) -> None:
        self._deliver(self._broker.participant.write_markers(marker, partitions), reply)

    def _deliver(self, steps: Steps[T], reply: Callable[[T], None]) -> None:
        def run() -> None:
            self._broker.time_slices.run(steps, reply, _log_failure)

        self._call_soon(run)


def _log_failure(error: Exception) -> None:
    _log.error("an internal request failed; its caller will time out", exc_info=error)
