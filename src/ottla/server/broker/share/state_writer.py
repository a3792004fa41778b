"""Stores a window's changes at the share coordinator.

One write is in flight at a time and carries all changes since the previous one, so concurrent acknowledgements share
it. Changes are never rolled back, since an unconfirmed write may have succeeded: it is repeated until it is fenced.
"""

from ottla.errors import CoordinatorNotAvailable, KafkaError, NotLeaderOrFollower
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.runtime.share_state import ShareKey, ShareState, StateCall, StateOperation, merge_runs
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.share.window import Window

type Outcome = Promise[KafkaError | None]


class StateWriter:
    def __init__(self, key: ShareKey, stored: ShareState, window: Window, calls: PeerCalls) -> None:
        self.stored = stored._replace(runs=())
        """The epochs, and the last confirmed start offset."""
        self.is_writing = False
        self.is_stalled = False
        self._key = key
        self._window = window
        self._calls = calls
        self._waiting: list[Outcome] = []

    @property
    def is_dirty(self) -> bool:
        return bool(self._window.changes) or self._window.start_offset != self.stored.start_offset

    def when_durable(self) -> Outcome:
        """Return a promise of None once all changes so far are stored, or of the error."""
        outcome: Outcome = Promise()
        if self.is_writing or self.is_dirty:
            self._waiting.append(outcome)
        else:
            outcome.resolve(None)
        return outcome

    def write(self) -> Steps[None]:
        """Make one attempt. Raises `NotLeaderOrFollower` if the state now belongs to another leader or epoch."""
        window, covered = self._window, len(self._waiting)
        runs, window.changes = merge_runs((), window.changes, window.start_offset), []
        epochs = self.stored.state_epoch, self.stored.leader_epoch
        state = ShareState(*epochs, window.start_offset, window.complete_count, runs)
        self.is_writing = True
        (result,) = yield from self._calls.state([StateCall(StateOperation.WRITE, self._key, state)])
        self.is_writing = False
        self.is_stalled = isinstance(result, KafkaError)
        if isinstance(result, CoordinatorNotAvailable):
            window.changes += runs
            self.finish_waiting(result)
        elif isinstance(result, KafkaError):
            raise NotLeaderOrFollower(f"the share coordinator refused a write: {result}")
        else:
            self.stored = state
            self.finish_waiting(None, covered if self.is_dirty else None)

    def finish_waiting(self, error: KafkaError | None, count: int | None = None) -> None:
        finished = self._waiting[:count]
        del self._waiting[:count]
        for outcome in finished:
            outcome.resolve(error)
