"""The bounded walk over pairs of types that the Avro and JSON Schema compatibility checks share."""

from abc import ABC, abstractmethod
from typing import Final, NamedTuple

from ottla.common.schemas.limits import MAX_COMPARISON_STEPS
from ottla.common.schemas.model import Incompatibility
from ottla.common.schemas.paths import ROOT, path_of

_MAX_FINDINGS: Final = 50
_MAX_NESTED_CALLS: Final = 32
_MAX_PATH: Final = 200  # a message shows only the ends of a longer one


class SchemaFinding(NamedTuple):
    """An incompatibility, with its path relative to the pair of types that was compared."""

    rule: str
    message: str
    path: tuple[str | int, ...] = ()
    excludes_all: bool = False
    """Whether both types list their values, and have none in common."""


class _TooComplex(Exception):
    pass


class Comparison[T](ABC):
    """Remembers each pair of types, so that shared and recursive types cost no more than their text.

    A pair is assumed to be compatible when it is met inside itself, or too deep for the stack. If that proves wrong,
    the comparison is repeated with the incompatibilities that are known by then.
    """

    def __init__(self) -> None:
        self._results: dict[tuple[int, int], list[SchemaFinding]] = {}
        self._assumed: set[tuple[int, int]] = set()
        self._postponed: list[tuple[T, T]] = []
        self._assumed_wrongly = False
        self._steps = 0
        self._depth = 0

    def run(self, reader: T, writer: T) -> list[Incompatibility]:
        """Return why `reader` cannot read what `writer` wrote."""
        try:
            findings = self._settle(reader, writer)
        except _TooComplex:
            return [Incompatibility(ROOT, "TOO_COMPLEX", f"comparing takes more than {MAX_COMPARISON_STEPS} steps")]
        return [Incompatibility(path_of(each.path), each.rule, each.message) for each in findings]

    def _settle(self, reader: T, writer: T) -> list[SchemaFinding]:
        while not (findings := self.compare(reader, writer)):
            while self._postponed:
                self.compare(*self._postponed.pop())
            if not self._assumed_wrongly:
                break
            self.spend(len(self._results) // 20)
            self._results = {pair: found for pair, found in self._results.items() if found}
            self._assumed.clear()
            self._assumed_wrongly = False
        return findings

    def compare(self, reader: T, writer: T, step: str | int | None = None) -> list[SchemaFinding]:
        """Return the findings for a pair that is reached by `step`. The types must outlive the comparison."""
        pair = id(reader), id(writer)
        if pair in self._results:
            self._assumed.add(pair)
        elif self._depth >= _MAX_NESTED_CALLS:
            self._assumed.add(pair)
            self._postponed.append((reader, writer))
        else:
            self._results[pair] = []
            self._depth += 1
            self._results[pair] = list(dict.fromkeys(self.differences(reader, writer)))[:_MAX_FINDINGS]
            self._depth -= 1
            self._assumed_wrongly |= bool(self._results[pair]) and pair in self._assumed
        findings = self._results.get(pair, [])
        self.spend(1 + len(findings) // 4)
        return [each if step is None else each._replace(path=(step, *each.path[-_MAX_PATH:])) for each in findings]

    def spend(self, steps: int) -> None:
        """Count work towards the limit."""
        self._steps += steps
        if self._steps > MAX_COMPARISON_STEPS:
            raise _TooComplex

    @abstractmethod
    def differences(self, reader: T, writer: T) -> list[SchemaFinding]:
        """Apply the format's rules to one pair, calling `compare` for its parts."""
