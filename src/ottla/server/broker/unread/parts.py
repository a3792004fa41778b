"""`UnreadRecords`: creates and connects the parts of this package. A broker has one, as `coordinators.unread`."""

from ottla.server.broker.runtime.peers import Peers
from ottla.server.broker.unread.backlogs import Backlogs
from ottla.server.broker.unread.expired_offsets import ExpiredOffsets
from ottla.server.broker.unread.guard import GroupGuard
from ottla.server.broker.unread.inspector import LogInspector
from ottla.server.broker.unread.losses import Losses
from ottla.server.broker.unread.positions import LocalPositions, StartedCoordinators
from ottla.server.broker.unread.searches import Searches
from ottla.server.broker.unread.starts import RequiredStarts
from ottla.server.broker.view import BrokerView


class UnreadRecords:
    def __init__(self, broker: BrokerView, peers: Peers, coordinators: StartedCoordinators) -> None:
        self._searches = Searches(broker, peers)
        backlogs = Backlogs(broker.topics, broker.health)
        self.losses = Losses(broker.clock)
        self.starts = RequiredStarts(broker)
        self.inspector = LogInspector(broker, is_closed=lambda: self._searches.is_closed)
        self.expired_offsets = ExpiredOffsets(broker, self._searches, self.losses, on_counted=self._report_counts)
        self.positions = LocalPositions(broker, coordinators, self.expired_offsets)
        self.guard = GroupGuard(broker, self._searches, self.positions, backlogs, self.losses)

    def close(self) -> None:
        """End the searches, and log the losses that were still waiting for their next warning."""
        self._searches.close()
        self.losses.report(is_final=True)

    def _report_counts(self) -> None:
        self.guard.report()
