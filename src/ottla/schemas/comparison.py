"""The bounded walk over pairs of types that the Avro and JSON Schema compatibility checks share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final, Generic, NamedTuple, TypeVar

from ottla.schemas.limits import MAX_COMPARISON_STEPS, MAX_DEPTH
from ottla.schemas.model import Incompatibility
from ottla.schemas.paths import ROOT, path_of

_T = TypeVar("_T")
_MAX_FINDINGS: Final = 50


class Finding(NamedTuple):
    """An incompatibility, with its path relative to the pair of types that was compared."""

    rule: str
    message: str
    path: tuple[str | int, ...] = ()


class _TooComplex(Exception):
    pass


class Comparison(ABC, Generic[_T]):
    """Compares each pair of types once, so that shared and recursive types cost no more than their text."""

    def __init__(self) -> None:
        self._results: dict[tuple[int, int], list[Finding]] = {}
        self._assumed: set[tuple[int, int]] = set()
        self._steps = 0
        self._depth = 0

    def run(self, reader: _T, writer: _T) -> list[Incompatibility]:
        """Return why `reader` cannot read what `writer` wrote."""
        try:
            findings = self.compare(reader, writer)
        except (_TooComplex, RecursionError):
            message = f"the comparison takes more than {MAX_COMPARISON_STEPS} steps or {MAX_DEPTH} levels"
            return [Incompatibility(ROOT, "TOO_COMPLEX", message)]
        return [Incompatibility(path_of(each.path), each.rule, each.message) for each in findings]

    def compare(self, reader: _T, writer: _T, step: str | int | None = None) -> list[Finding]:
        """Return the findings for a pair that is reached by `step`. The types must outlive the comparison."""
        self.spend(1)
        pair = id(reader), id(writer)
        findings = self._results.get(pair)
        if findings is None:
            findings = self._compare_new(pair, reader, writer)
        elif not findings:
            self._assumed.add(pair)
        self.spend(len(findings) // 4)
        return [each if step is None else each._replace(path=(step, *each.path)) for each in findings]

    def spend(self, steps: int) -> None:
        """Count work towards the limit."""
        self._steps += steps
        if self._steps > MAX_COMPARISON_STEPS or self._depth > MAX_DEPTH:
            raise _TooComplex

    def _compare_new(self, pair: tuple[int, int], reader: _T, writer: _T) -> list[Finding]:
        # A pair that is met again inside itself counts as compatible there.
        self._results[pair] = []
        self._assumed.discard(pair)
        known = len(self._results)
        self._depth += 1
        findings = self.differences(reader, writer)[:_MAX_FINDINGS]
        self._depth -= 1
        if findings and pair in self._assumed:
            # Results since then may rest on that assumption, which proved wrong.
            later = [self._results.popitem() for _ in range(len(self._results) - known)]
            self._results.update(result for result in later if result[1])
            self.spend(len(later))
        self._results[pair] = findings
        return findings

    @abstractmethod
    def differences(self, reader: _T, writer: _T) -> list[Finding]:
        """Apply the format's rules to one pair, calling `compare` for its parts."""
