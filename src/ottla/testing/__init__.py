"""A real broker for tests, with fault injection and a clock that can jump.

With pytest, use the `ottla_broker` fixture. Elsewhere, `EmbeddedBroker` is a context manager:

    with EmbeddedBroker() as broker:
        run_my_app(broker.address)
        records = broker.wait_for_records("receipts", 1)

Names are imported lazily, because pytest imports this package in every run.
"""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.testing.clock import ManualClock
    from ottla.testing.cluster import RunningBroker, broker_in_thread, running_broker
    from ottla.testing.embedded import EmbeddedBroker
    from ottla.testing.faults.fault import Fault
    from ottla.testing.injector import FaultInjector
    from ottla.testing.received import ReceivedRequest
    from ottla.testing.snapshot import Snapshot
    from ottla.testing.waiting import WaitTimeout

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

__getattr__ = lazy_exports(
    __name__,
    {
        "EmbeddedBroker": "embedded",
        "Fault": "faults.fault",
        "FaultInjector": "injector",
        "ManualClock": "clock",
        "ReceivedRequest": "received",
        "RunningBroker": "cluster",
        "Snapshot": "snapshot",
        "WaitTimeout": "waiting",
        "broker_in_thread": "cluster",
        "running_broker": "cluster",
    },
)
