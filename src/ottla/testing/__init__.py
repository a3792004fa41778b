"""A real broker for tests, with fault injection and a clock that can jump.

With pytest, use the `ottla_broker` fixture. Elsewhere, `EmbeddedBroker` is a context manager:

    with EmbeddedBroker() as broker:
        run_my_app(broker.address)
        records = broker.wait_for_records("receipts", 1)

Names are imported lazily, because pytest imports this package in every run.
"""

lazy from ottla.testing.clock import ManualClock
lazy from ottla.testing.cluster import RunningBroker, broker_in_thread, running_broker
lazy from ottla.testing.embedded import EmbeddedBroker
lazy from ottla.testing.faults.fault import Fault
lazy from ottla.testing.injector import FaultInjector
lazy from ottla.testing.received import ReceivedRequest
lazy from ottla.testing.snapshot import Snapshot
lazy from ottla.testing.waiting import WaitTimeout

__all__ = [
    "EmbeddedBroker",
    "Fault",
    "FaultInjector",
    "ManualClock",
    "ReceivedRequest",
    "RunningBroker",
    "Snapshot",
    "WaitTimeout",
    "broker_in_thread",
    "running_broker",
]
