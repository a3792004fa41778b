"""Forms. GET shows what an action will do, and only a POST from that page performs it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from starlette.responses import Response

from ottla.console.problems import EXPECTED, Rejected, explain
from ottla.console.visit import Visit


class Field(NamedTuple):
    """An input. `kind` is an input type or "textarea"; `choices` make it a drop-down list."""

    name: str
    label: str
    kind: str = "text"
    value: str = ""
    hint: str = ""
    choices: Sequence[str] = ()
    is_required: bool = False


class Form(NamedTuple):
    """An action on `subject`. `back` is where Cancel leads, and a `warning` marks the action as destructive."""

    title: str
    back: str
    fields: Sequence[Field] = ()
    subject: str = ""
    warning: str = ""


async def run_form(visit: Visit, form: Form, submit: Callable[[], Awaitable[Response]]) -> Response:
    """Show the form, or submit it. After a failure it is shown again with the visitor's input."""
    if not visit.is_post:
        return visit.render("form.html", form=form, problem=None)
    try:
        for field in form.fields:
            if field.is_required and not visit.text(field.name):
                raise Rejected(f"{field.label}: a value is required")
            if field.choices and visit.text(field.name) not in field.choices:
                raise Rejected(f"{field.label}: expected one of {', '.join(field.choices)}")
        return await submit()
    except EXPECTED as error:
        problem = explain(error)
        return visit.render("form.html", problem.status, form=form, problem=problem)


def parse_pairs(label: str, text: str) -> list[tuple[str, str]]:
    """Parse lines of NAME=VALUE. Raises `Rejected`."""
    pairs = []
    for line in filter(str.strip, text.split("\n")):
        name, equals, value = line.partition("=")
        if not equals or not name.strip():
            raise Rejected(f"{label}: expected NAME=VALUE, got {line[:80]!r}")
        pairs.append((name.strip(), value))
    return pairs
