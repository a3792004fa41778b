"""Warns of a generator that changes an output after it has yielded it for the last time.

An output is serialized when it is yielded, so a later change is not written. That is wrong for a generator that fills
in its output late, and right for one that empties a buffer for reuse. No rule tells them apart, so both get the
warning.

Objects are compared by their `repr`, so a change that the `repr` does not show goes unnoticed. Attributes are not
compared, because they may lead to large data that is never written. A serializer cannot be called again, because it may
count or encrypt.

A generator may reuse an object for its next output, provided that `copy.deepcopy` can copy the object. An output that
has to wait for its topic or schema is serialized later, from such a copy.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import GeneratorType
from typing import Final

from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.attempts import current_work
from ottla.client.worker.jobs import Job
from ottla.client.worker.retries import checking_return

_log = client_logger(__name__)

WATCHED_OUTPUTS: Final = 1000
"""Only a stage's first outputs are compared, because that costs more than serializing them."""


class LateChanges:
    """Watches a stage's first outputs. Any thread may use it, since a race can only repeat the warning."""

    def __init__(self) -> None:
        self._remaining = WATCHED_OUTPUTS
        self._has_warned = False

    def watched(self, result: object) -> object:
        """Wrap the generator of a single record so that it is watched. Return any other result as it is."""
        if type(result) is GeneratorType and self._remaining > 0 and isinstance(current_work(), Job):
            return self._watch(checking_return(result))
        return result

    def _watch(self, outputs: Iterator[object]) -> Iterator[object]:
        """Yield the outputs, and at the end compare each with its state at its last yield."""
        written: dict[int, tuple[object, int | None]] = {}
        for output in outputs:
            yield output  # it is serialized first, since a serializer may change it too
            self._remaining -= 1
            for part in (output.key, output.value, output.headers) if isinstance(output, NewRecord) else ():
                if self._remaining < 0:
                    written.pop(id(part), None)
                elif not isinstance(part, bytes | str | memoryview):
                    written[id(part)] = part, _state_of(part)
        for part, state in written.values():
            if not self._has_warned and _state_of(part) != state:
                self._has_warned = True
                _log.warning(
                    "the handler has changed a %s after yielding it, and that change is not written; "
                    "yield it when it is complete, or yield a deep copy if you reuse it or its parts",
                    type(part).__name__,
                )


def _state_of(part: object) -> int | None:
    """Return a hash of an object's `repr`, or None if `repr` fails."""
    try:
        return hash(repr(part))
    except Exception:  # the output itself is valid
        return None
