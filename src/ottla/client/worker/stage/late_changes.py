"""Warns of a generator that changes an output after it has yielded it for the last time.

Such a change is not written, but 0.9.0 wrote it. No rule tells a generator that fills in its output late from one that
empties a buffer for reuse, so both get the warning.

Objects are compared by their `repr`. A serializer cannot be called again, because it may count or encrypt.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import GeneratorType
from typing import Final

from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger

_log = client_logger(__name__)

WATCHED_OBJECTS: Final = 1000
"""Only a stage's first objects are compared, because that costs more than serializing them."""


class LateChanges:
    """Any thread may use it. A race can only repeat the warning, or watch a few more objects."""

    def __init__(self) -> None:
        self._remaining = WATCHED_OBJECTS
        self._has_warned = False

    def watched(self, result: object) -> object:
        """Return a handler's result, or a generator with the same outputs."""
        return self._watch(result) if type(result) is GeneratorType and self._remaining > 0 else result

    def _watch(self, outputs: Iterator[object]) -> Iterator[object]:
        written: dict[int, tuple[object, str | None]] = {}
        for output in outputs:
            yield output  # it is serialized first, since a serializer may change it too
            for part in (output.key, output.value, output.headers) if isinstance(output, NewRecord) else ():
                if self._remaining <= 0:
                    written.pop(id(part), None)
                elif not isinstance(part, bytes | str | None):
                    self._remaining -= 1
                    written[id(part)] = part, _state_of(part)
        for part, state in written.values():
            if not self._has_warned and _state_of(part) != state:
                self._has_warned = True
                _log.warning(
                    "the handler has changed a %s after yielding it, and that change is not written; "
                    "yield it when it is complete, or yield a copy if you reuse it",
                    type(part).__name__,
                )


def _state_of(part: object) -> str | None:
    try:
        return repr(part)
    except Exception:  # the output itself is valid
        return None
