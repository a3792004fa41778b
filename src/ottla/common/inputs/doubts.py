"""The one rule for input that is valid but probably a mistake, such as a timestamp in seconds.

Report a doubt before acting on the input. A command or a form then stops, unless its user has confirmed the input.
If the user has, or if a program calls the client, the first doubt of each kind is a warning.

A doubt must never stop a correct script. So report one only if the input would lose, skip or change data, and is rarely
meant. If the harm is so great that a general `--no-strict` must not cover it, call `doubt_unless_forced`.
If nobody can have meant the input, raise `Refusal` instead, which nothing confirms.
A doubt is about what the user typed. Code that copies stored data does so within `only_warning`.
"""

import logging
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from ottla.common.inputs.mistakes import Mistake

_log = logging.getLogger("ottla.client.doubts")


class Doubt(Exception):
    """A likely mistake and its remedy. Doubts of one `kind` share a warning, and `value` is what is used anyway."""

    def __init__(self, problem: str, kind: str | None = None, value: Any = None) -> None:
        super().__init__(problem)
        self.kind = kind or problem
        self.value = value


class Refusal(Exception):
    """Input that nobody can have meant, such as one setting with two values. The message says how to correct it."""


class Doubts:
    """Decides what doubts do. By default, the first doubt of each kind is passed to `warn`.

    An unconfirmed command passes `way_on`, the advice on how to confirm. Every doubt is then raised as an error that
    ends with it. A command also passes `has_options`, so that its doubts name the option that is the remedy, and
    `is_forced` if its user has given --force.
    """

    def __init__(
        self,
        warn: Callable[[str], None] = _log.warning,
        *,
        way_on: str | None = None,
        has_options: bool = False,
        is_forced: bool = False,
    ) -> None:
        self._warn = warn
        self._way_on = way_on
        self._has_options = has_options
        self._is_forced = is_forced
        self._allowed: Container[Mistake] | None = None
        self._reported: set[str] = set()

    def report(
        self, problem: str, kind: str | None = None, *, option: str = "", name: Mistake = Mistake.CHANGED_VALUE
    ) -> None:
        """Warn or raise `Doubt`. Within `applied`, that instance decides instead of this one."""
        rule, kind, excused = _APPLIED.get(self), kind or problem, _EXCUSED.get(())
        if option and rule._has_options:
            problem += f"; {option}"
        is_excused = excused is None or kind in excused or problem in excused
        if rule._way_on is not None and not is_excused and name not in (rule._allowed or ()):
            way_on = rule._way_on if rule._allowed is None else f"--allow {name} continues anyway"
            raise Doubt(f"{problem} ({way_on})")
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
_EXCUSED: Final[ContextVar[Container[str] | None]] = ContextVar("excused doubts")


def doubt(problem: str, kind: str | None = None, *, option: str = "", name: Mistake = Mistake.CHANGED_VALUE) -> None:
    """Report a doubt of the running command or page. Elsewhere, each call logs a warning.

    `option` is a remedy that applies only on the command line, such as "select with --partition". `name` is what
    confirms the doubt in `ottla produce`; its default fits the doubts of the serializers. Other commands ignore it.
    """
    Doubts().report(problem, kind, option=option, name=name)


def confirm_by_name(allowed: Container[Mistake]) -> None:
    """Let the running command pass the doubts with these names, and advise --allow at any other."""
    _APPLIED.get()._allowed = allowed


def doubt_unless_forced(problem: str) -> None:
    """Report a doubt that only a command's --force confirms. Where there is no such option, raise `Refusal`.

    With --force there is no warning, because that is the documented way to make such a change.
    """
    rule = _APPLIED.get(None)
    if rule is None or not rule._has_options:
        raise Refusal(problem)
    if not rule._is_forced:
        raise Doubt(f"{problem} (--force continues anyway)")


def one_value_each(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return typed settings by name. Raises `Refusal` if one of them is given two different values."""
    settings: dict[str, str] = {}
    for name, value in pairs:
        if settings.setdefault(name, value) != value:
            raise Refusal(
                f"{name} is given twice, with different values; keep one, or write a list as one value, with commas"
            )
    return settings


def is_in_command() -> bool:
    """Return whether a command or page is running, whose user decides about doubts."""
    return _APPLIED.get(None) is not None


def is_strict() -> bool:
    """Return whether the running command or page stops at a doubt."""
    rule = _APPLIED.get(None)
    return rule is not None and rule._way_on is not None


@contextmanager
def only_warning(excused: Container[str] | None = None) -> Iterator[None]:
    """Let a block's doubts warn even in a strict command: all of them, or those whose kind or text is `excused`."""
    token = _EXCUSED.set(excused)
    try:
        yield
    finally:
        _EXCUSED.reset(token)
