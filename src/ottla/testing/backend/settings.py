"""The default settings of test brokers."""

from collections.abc import Mapping
from typing import Final

TEST_SETTINGS: Final[Mapping[str, str]] = {
    "listeners": "PLAINTEXT://127.0.0.1:0",
    "ottla.flush.policy": "os",
    "group.initial.rebalance.delay.ms": "0",
}
"""The defaults of every test broker: a free loopback port, and no waiting for the disk or for more group members."""

DEFAULT_SETTINGS: Final[Mapping[str, object]] = {
    **TEST_SETTINGS,
    "ottla.journal.bytes": 0,  # it only saves syncs, which the scratch disk skips
    # Groups form and rebalance quickly.
    "group.streams.initial.rebalance.delay.ms": 0,
    **{
        f"group.{kind}.{name}.interval.ms": milliseconds
        for kind in ("consumer", "share", "streams")
        for name, milliseconds in (("heartbeat", 100), ("min.heartbeat", 1), ("assignment", 0))
    },
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    # A short `advance` reaches the next check, and a long one does not break live clients.
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 100,
    "transactional.id.expiration.ms": 2**31 - 1,
    "connections.max.idle.ms": -1,
}
"""The defaults of `EmbeddedBroker` and `ottla run`."""
