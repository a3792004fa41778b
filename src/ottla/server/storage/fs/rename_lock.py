"""Guards file renames in a partition directory against the deletion of its topic.

Threads rename segments while the event loop may delete the topic and recreate it under the same name. A rename meant
for the old directory must not reach the new one, so threads use `run`, and the loop calls `revoke` before it moves the
directory.
"""

from collections.abc import Callable
from threading import Lock


class RenameLock:
    """Shared between the event loop and the threads that work on one log."""

    __slots__ = ("_is_revoked", "_lock")

    def __init__(self) -> None:
        self._is_revoked = False
        self._lock = Lock()

    def run(self, work: Callable[[], None]) -> None:
        """Run `work`, which accesses files by path, unless the lock was revoked."""
        with self._lock:
            if not self._is_revoked:
                work()

    def revoke(self) -> None:
        """Prevent further changes. Waits for one in progress."""
        with self._lock:
            self._is_revoked = True
