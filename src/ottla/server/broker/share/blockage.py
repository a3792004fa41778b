"""`Blockage`: reports a share partition whose delivery has stopped behind one unfinished record.

The window cannot grow beyond `share.partition.max.record.locks`. If its first record hangs or keeps failing in a worker
that renews the lock, the other workers finish the rest of the window and then get nothing, as if the queue were empty.
"""

import logging
from typing import Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.model import NO_OFFSET, TopicPartition
from ottla.server.broker.runtime.deadlines import Deadline
from ottla.server.broker.runtime.share_state import ACQUIRED, ARCHIVING
from ottla.server.broker.share.window import OffsetSpan, Window
from ottla.server.broker.view import BrokerView

REPORT_AFTER_SECONDS: Final = 30

_log = logging.getLogger(__name__)


class Blockage:
    """Begins when a full window keeps a fetch from waiting records, and ends when either end of the window moves."""

    def __init__(self, broker: BrokerView, group_id: str, partition: TopicPartition) -> None:
        self._health = broker.health
        self._group_id = group_id
        self._partition = partition
        self._subject = f"group {group_id!r} in {partition}"
        self._deadline = Deadline(broker.timers, broker.clock, self._report)
        self._window: Window | None = None
        """Set during a blockage."""
        self._bounds = NO_OFFSET, NO_OFFSET

    def begin(self, window: Window) -> None:
        """Note that a fetch gets nothing because `window` is full.

        A window without any finished record does not count: all of it is in progress, as in one large, slow batch.
        """
        if self._window is None and window.complete_count:
            self._window, self._bounds = window, (window.start_offset, window.end_offset)
            self._deadline.set(REPORT_AFTER_SECONDS * 1000)

    def end_if_moved(self) -> None:
        if self._window is not None and (self._window.start_offset, self._window.end_offset) != self._bounds:
            self.end()

    def end(self) -> None:
        self._window = None
        self._deadline.cancel()
        self._health.resolve(ProblemKind.QUEUE_BLOCKED, self._subject)

    def _report(self) -> None:
        self.end_if_moved()
        if (window := self._window) is None:
            return
        message = (
            f"share group {self._group_id!r} has stopped behind the job {self._partition}@{window.start_offset}, "
            f"{_whereabouts(window.first_span)}; {window.complete_count} later record(s) are finished, and for "
            f"{REPORT_AFTER_SECONDS} s share.partition.max.record.locks has kept the partition from delivering more; "
            "finish or reject that job, or limit a failing job's attempts with DeadLetters(max_attempts=...)"
        )
        topic = self._partition.topic
        problem = Problem(ProblemKind.QUEUE_BLOCKED, self._subject, message, topic=topic, group=self._group_id)
        self._health.report(problem, _log)


def _whereabouts(span: OffsetSpan) -> str:
    if span.state == ACQUIRED:
        return f"which member {span.owner!r} holds in delivery {span.delivery_count}"
    return "whose dead letter is not written yet" if span.state == ARCHIVING else "which waits for its next delivery"
