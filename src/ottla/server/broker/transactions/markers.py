"""Deliver a prepared transaction's markers, retrying until every partition has one."""

from typing import Final

from ottla.errors import InvalidProducerEpoch, UnknownTopicOrPartition, UnsupportedForMessageFormat
from ottla.model import TxnMarker
from ottla.server.broker.runtime.peers import PEER_TIMEOUT_MS, PartitionErrors, Peers
from ottla.server.broker.runtime.shards import ShardLog
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.transactions.state import Status, Transaction

FIRST_BACKOFF_MS: Final = 20
MAX_BACKOFF_MS: Final = 1_000

NEEDS_NO_MARKER: Final = (UnknownTopicOrPartition, UnsupportedForMessageFormat, InvalidProducerEpoch)
"""The partition was deleted, cannot store transactions, or has already seen a later epoch of the producer."""


def send_markers(log: ShardLog, peers: Peers, prepared: Transaction) -> Steps[None]:
    """Return once all markers are durable. Raises `NotCoordinator` if the shard is unloaded first."""
    marker = TxnMarker(prepared.producer, prepared.status is Status.PREPARE_COMMIT, log.epoch, prepared.version)
    remaining = sorted(prepared.partitions)
    backoff_ms = FIRST_BACKOFF_MS
    task = f"write a transaction marker of producer {prepared.producer_id}"
    while remaining:
        reply: Promise[PartitionErrors | None] = Promise()
        peers.write_txn_markers(marker, remaining, reply.resolve)
        errors = yield from log.wait(reply, PEER_TIMEOUT_MS)
        if errors is None:
            log.retries.report(task, "a partition leader does not respond")
            continue
        remaining = [partition for partition, error in errors.items() if not isinstance(error, NEEDS_NO_MARKER)]
        if not remaining:
            break
        if backoff_ms == MAX_BACKOFF_MS:  # not for a brief leader change
            log.retries.report(task, f"{remaining[0]}: {errors[remaining[0]]}")
        yield from log.sleep(backoff_ms)
        backoff_ms = min(2 * backoff_ms, MAX_BACKOFF_MS)
    log.retries.resolve(task)
