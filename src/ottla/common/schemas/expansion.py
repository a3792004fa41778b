"""Measures what a schema unfolds to without consuming any data, which no limit on a record's size would bound."""

from collections.abc import Callable, Iterable

from ottla.common.schemas.limits import MAX_DEPTH, MAX_EXPANSION
from ottla.common.schemas.model import InvalidSchema


class Expansion[T]:
    """`children` returns the types that a type always brings with it. `cycle` is the message if one brings itself."""

    def __init__(self, children: Callable[[T], Iterable[T]], cycle: str) -> None:
        self._children = children
        self._cycle = cycle
        self._measured: dict[int, tuple[int, int] | None] = {}

    def check(self, node: T, depth: int = 0) -> tuple[int, int]:
        """Return the size and height of the unfolded tree. Raises `InvalidSchema` for a cycle or past a limit."""
        if id(node) not in self._measured and depth <= MAX_DEPTH:
            self._measured[id(node)] = None
            size, height = 1, 0
            for child in self._children(node):
                child_size, child_height = self.check(child, depth + 1)
                size, height = size + child_size, max(height, child_height + 1)
            self._measured[id(node)] = size, height
        measured = self._measured.get(id(node), (0, 0))
        if measured is None:
            raise InvalidSchema(self._cycle)
        if depth + measured[1] > MAX_DEPTH:
            raise InvalidSchema(f"types are nested more than {MAX_DEPTH} levels deep through their names")
        if measured[0] > MAX_EXPANSION:
            raise InvalidSchema(f"the schema expands to more than {MAX_EXPANSION} types for one value")
        return measured
