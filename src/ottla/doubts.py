"""The one rule for input that is valid but probably a mistake, such as a timestamp in seconds.

Report a doubt before acting on the input. A strict command then stops; anything else warns once and continues.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

_log = logging.getLogger("ottla.client.doubts")


class Doubt(Exception):
    """A likely mistake and its remedy. Doubts of one `kind` share a warning, and `value` is what is used anyway."""

    def __init__(self, problem: str, kind: str | None = None, value: Any = None) -> None:
        super().__init__(problem)
        self.kind = kind or problem
        self.value = value


class Doubts:
    """Passes the first doubt of each kind to `warn`. With `way_on`, raises every doubt with that advice instead."""

    def __init__(self, warn: Callable[[str], None] = _log.warning, *, way_on: str | None = None) -> None:
        self._warn = warn
        self._way_on = way_on
        self._reported: set[str] = set()

    def report(self, problem: str, kind: str | None = None) -> None:
        """Warn or raise `Doubt`. Within `applied`, that instance decides instead of this one."""
        rule, kind = _APPLIED.get(self), kind or problem
        if rule._way_on is not None:
            raise Doubt(f"{problem} ({rule._way_on})")
        if kind not in rule._reported:
            rule._reported.add(kind)
            rule._warn(problem)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Handle all doubts of a block, including those of the tasks that it starts."""
        token = _APPLIED.set(self)
        try:
            yield
        finally:
            _APPLIED.reset(token)


_APPLIED: Final[ContextVar[Doubts]] = ContextVar("doubts")


def doubt(problem: str, kind: str | None = None) -> None:
    """Report a doubt of the running command. Outside a command, each call logs a warning."""
    Doubts().report(problem, kind)
