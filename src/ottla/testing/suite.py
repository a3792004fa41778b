"""What pytest's plugin does with every `EmbeddedBroker` of its process, including those of a suite's own fixtures.

Before a test, it arms their disturbances. After the test, it counts the disturbances that have happened, and warns
about faults that had no hit. A broker that closes does the second step itself, so that also works without pytest.
"""

from contextlib import suppress
from typing import Any, Final
from weakref import WeakKeyDictionary

from ottla.testing.process.parent import ProcessEnded
from ottla.testing.warn import warn_without_failing


class Participant:
    """One broker's part in the suite. It calls the broker's process only if the broker has disturbances or faults."""

    def __init__(self, service: Any, own_choice: frozenset[str] | None) -> None:
        """`own_choice` names the broker's disturbances, or is None if each test chooses them."""
        self._service = service
        self._own_choice = own_choice
        self._is_armed = False
        self._counted = 0
        self.unread_faults: set[int] = set()
        """The numbers of the faults whose `hits` the test has not read."""
        self.is_closed = True

    def open(self, broker: object) -> None:
        """Join the suite, unless the broker only resumes after a stop."""
        if self.is_closed:
            self.is_closed = False
            SUITE.participants[broker] = self
            self.arm()

    def close(self) -> None:
        self.is_closed = True
        self.end_test()

    def arm(self) -> None:
        names = SUITE.choice if self._own_choice is None else self._own_choice
        if names or self._is_armed:
            with suppress(ProcessEnded):
                self._service.disturb(names)
        self._is_armed = bool(names)

    def is_disturbed(self) -> bool:
        """Whether a disturbance has happened since the last `arm`."""
        with suppress(ProcessEnded):
            return self._is_armed and bool(self._service.describe_disturbances())
        return False

    def end_test(self) -> None:
        unread = sorted(self.unread_faults)
        self.unread_faults.clear()
        with suppress(ProcessEnded):
            if self._is_armed:
                count = self._service.count_disturbances()
                SUITE.disturbance_count += count - self._counted
                self._counted = count
            for fault in map(self._service.fault, unread):
                if not fault.hits:
                    advice = "check its arguments, or assert on its `hits` if you expect none"
                    warn_without_failing(UserWarning(f"{fault!r} had no hit; {advice}"))


class Suite:
    def __init__(self) -> None:
        self.participants: WeakKeyDictionary[Any, Participant] = WeakKeyDictionary()
        """The brokers that are open, or have been during the current test."""
        self.choice: frozenset[str] = frozenset()
        """The disturbances of the current test."""
        self.disturbance_count = 0

    def begin_test(self, choice: frozenset[str]) -> None:
        self.choice = choice
        for participant in self._open_participants():
            participant.arm()

    def end_test(self) -> None:
        self.choice = frozenset()
        for participant in self._open_participants():
            participant.end_test()

    def _open_participants(self) -> list[Participant]:
        for broker, participant in list(self.participants.items()):
            if participant.is_closed:
                del self.participants[broker]
        return list(self.participants.values())


SUITE: Final = Suite()
