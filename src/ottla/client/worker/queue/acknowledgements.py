"""The completion of a queue's worker: it accepts the finished jobs, and releases the others at the stop.

A dead letter's job is accepted too. If it were rejected, the broker would count it as given up, and would write a
second dead letter if the group has a topic for those.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

from ottla.client.runtime.logs import client_logger
from ottla.client.share.locks import RecordLock
from ottla.client.share.member import ShareGroupMember
from ottla.errors import KafkaError
from ottla.model import AcknowledgeType

_log = client_logger(__name__)

STOP_SECONDS: Final = 15.0
"""The wait for the last confirmations, which is that of `Consumer.process` for its last commit."""
type OnFailure = Callable[[Mapping[RecordLock, KafkaError]], None]
"""Gets the locks whose acknowledgement has failed, each with its error."""


class Acknowledgements:
    """Sends acknowledgements, and logs those that fail. None is retried, since a failure means a lost lock."""

    def __init__(self, member: ShareGroupMember) -> None:
        self._member = member
        self._unconfirmed: dict[asyncio.Task[None], Collection[RecordLock]] = {}

    def send(self, kind: AcknowledgeType, locks: Collection[RecordLock], on_failure: OnFailure | None = None) -> None:
        """Have the sessions send these with their next request, which may be a fetch."""
        if locks:
            confirmation = self._member.acknowledge(kind, locks, may_join_fetch=True)
            task = asyncio.create_task(self._confirm(kind, confirmation, on_failure))
            self._unconfirmed[task] = locks
            task.add_done_callback(self._unconfirmed.pop)

    @staticmethod
    async def _confirm(
        kind: AcknowledgeType, confirmation: Awaitable[dict[RecordLock, KafkaError]], on_failure: OnFailure | None
    ) -> None:
        if failed := await confirmation:
            if on_failure is not None:
                on_failure(failed)
            warn_of_redelivery(failed, f"cannot {kind.name.lower()}", str(next(iter(failed.values()))))

    async def wait(self, deadline: float) -> None:
        """Wait for the confirmations until the loop time `deadline`, and log those that are missing."""
        if self._unconfirmed:
            seconds = deadline - asyncio.get_running_loop().time()
            _, late = await asyncio.wait(self._unconfirmed, timeout=seconds)
            if locks := [lock for task in late for lock in self._unconfirmed.get(task, ())]:
                warn_of_redelivery(locks, "cannot acknowledge", f"no confirmation within {STOP_SECONDS:.0f} s")

    def close(self) -> None:
        for task in self._unconfirmed:
            task.cancel()


def warn_of_redelivery(locks: Collection[RecordLock], what: str, reason: str) -> None:
    first = next(iter(locks)).record
    others = f" and {len(locks) - 1} more" if len(locks) > 1 else ""
    place = f"offset {first.offset} of {first.topic}-{first.partition}"
    _log.warning("jobs may be delivered again: %s %s%s: %s", what, place, others, reason)
