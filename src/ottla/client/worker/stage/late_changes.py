"""Warns of a generator that changes an output after it has yielded it for the last time.

Such a change is not written, but 0.9.0 wrote it. No rule tells a generator that fills in its output late from one that
empties a buffer for reuse, so both get the warning.

Objects are compared by their `repr` and their attributes. A serializer cannot be called again, because it may count or
encrypt. An object to which an attribute refers is compared only by identity, since it may be a parent that is not
written.
"""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import islice
from types import GeneratorType, MemberDescriptorType, SimpleNamespace
from typing import Final

from ottla.client.producer.new_record import NewRecord
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.attempts import current_work
from ottla.client.worker.jobs import Job
from ottla.client.worker.retries import checking_return

_log = client_logger(__name__)

WATCHED_OUTPUTS: Final = 1000
"""Only a stage's first outputs are compared, because that costs more than serializing them."""
WATCHED_OBJECTS: Final = 200
"""The most objects within one output whose attributes are compared."""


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
    """Return a hash that changes with an object's content, or None if the object cannot be inspected."""
    try:
        return hash((repr(part), *islice(_attribute_texts(part), WATCHED_OBJECTS)))
    except Exception:  # the output itself is valid
        return None


def _attribute_texts(part: object) -> Iterator[str]:
    """Yield the attributes of an object as text, and those of its items if it is a container."""
    waiting, seen = deque([part]), {id(part)}
    while waiting:
        one = waiting.popleft()
        yield json.dumps(_attributes_of(one), skipkeys=True, default=_value_or_identity)
        for inner in islice(_items_of(one), WATCHED_OBJECTS):
            if id(inner) not in seen and not isinstance(inner, str | bytes | int | float):
                seen.add(id(inner))
                waiting.append(inner)


def _value_or_identity(one: object) -> str | int:
    return repr(one) if _is_standard(type(one)) else id(one)


def _is_standard(kind: type) -> bool:
    """Return whether a type is the standard library's, and has none of the program's attributes."""
    return kind.__module__.partition(".")[0] in sys.stdlib_module_names and kind is not SimpleNamespace


def _items_of(one: object) -> Iterable[object]:
    if isinstance(one, dict):
        return one.values()
    return one if isinstance(one, list | tuple | set | frozenset | deque) else ()


def _attributes_of(one: object) -> dict[str, object]:
    """Return an object's attributes and slots, without those that mere use changes.

    These are cached properties, and the insides of the standard library's objects, such as a logger or a path.
    """
    kind = type(one)
    if _is_standard(kind):
        return {}
    attributes = dict(getattr(one, "__dict__", {}))
    for base in kind.__mro__:
        for name, member in vars(base).items():
            if type(member) is MemberDescriptorType:
                attributes[name] = getattr(one, name, None)
            elif isinstance(member, cached_property):
                attributes.pop(name, None)
    return attributes
