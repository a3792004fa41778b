"""Forms. GET shows what an action will do, and only a POST from that page performs it.

A doubt stops a form, which then offers the checkbox "Continue anyway". That checkbox confirms only the values that the
warning was about. If the visitor is warned of a retention of one day and then types one hour, there is a new warning.
"""

import hmac
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from ottla.common.inputs.doubts import Doubt, Doubts
from ottla.server.console.problems import EXPECTED, Rejected, explain
from ottla.server.console.visit import Visit
from ottla.toolkit.manage.warning_text import join_sentences


class FormField(NamedTuple):
    """An input. `kind` is an input type, "textarea", or "note" for only a hint; `choices` make it a drop-down list.

    Choices may map values to labels. A button inserts the `example`, or the one that `examples` has for the choice in
    the list `NAME_message`.
    """

    name: str
    label: str
    kind: str = "text"
    value: str = ""
    hint: str = ""
    choices: Sequence[str] | Mapping[str, str] = ()
    is_required: bool = False
    example: str = ""
    examples: Mapping[str, str] = {}


ANYWAY: Final = FormField("anyway", "Continue anyway", "checkbox")
_WARNED_OF: Final = FormField("warned_of", "", "hidden")
_REJECTIONS: Final = (*EXPECTED, Doubt)


class InvalidFields(Rejected):
    """Errors by field name, each of which is shown at its input."""

    def __init__(self, errors: Mapping[str, str], status: int = 400) -> None:
        super().__init__("Nothing was sent. Correct the marked fields.", status)
        self.errors = errors


class Form(NamedTuple):
    """An action on `subject`. `back` is where Cancel leads, and a `warning` marks the action as destructive.

    A `note` is shown like a warning, but only informs. A `template` of its own may show further `details`.
    An action that is no longer possible has no button.
    """

    title: str
    back: str
    fields: Sequence[FormField] = ()
    subject: str = ""
    warning: str = ""
    note: str = ""
    template: str = "form.html"
    details: Mapping[str, object] = {}
    is_possible: bool = True


async def run_form(visit: Visit, form: Form, submit: Callable[[], Awaitable[Response]]) -> Response:
    """Show the form, or submit it. After a failure it is shown again with the visitor's input."""
    if not visit.is_post:
        return visit.render(form.template, form=form, problem=None, errors={})
    try:
        for field in form.fields:
            if field.is_required and not visit.text(field.name):
                raise Rejected(f"{field.label}: a value is required")
            if field.choices and visit.text(field.name, field.value) not in field.choices:
                labels = field.choices.values() if isinstance(field.choices, Mapping) else field.choices
                raise Rejected(f"{field.label}: expected one of {', '.join(labels)}")
        with _stopping_at_doubts(visit):
            return await submit()
    except _REJECTIONS as error:
        problem, errors = explain(error), error.errors if isinstance(error, InvalidFields) else {}
        if problem.is_doubt:
            form = form._replace(fields=[*form.fields, ANYWAY, _WARNED_OF])
            visit.form = {**visit.form, ANYWAY.name: "", _WARNED_OF.name: _fingerprint(visit)}
        return visit.render(form.template, problem.status, form=form, problem=problem, errors=errors)


def is_confirmed(visit: Visit) -> bool:
    """Return whether the visitor has confirmed a warning about exactly the values of this request."""
    return bool(visit.form.get(ANYWAY.name)) and visit.form.get(_WARNED_OF.name) == _fingerprint(visit)


def _fingerprint(visit: Visit) -> str:
    """Stand for the page and its values. With the login's token as its key, it reveals no password."""
    own_fields = (ANYWAY.name, _WARNED_OF.name)
    values = sorted((name, value) for name, value in visit.form.items() if value and name not in own_fields)
    text = repr((visit.path, sorted(visit.request.query_params.items()), values))
    return hmac.new(visit.session.csrf_token.encode(), text.encode(), "sha256").hexdigest()


@contextmanager
def _stopping_at_doubts(visit: Visit) -> Iterator[None]:
    if is_confirmed(visit):
        with Doubts(lambda problem: None).applied():  # the visitor has read them, so the next page repeats none
            yield
        return
    way_on = f"to go ahead, tick “{ANYWAY.label}”"
    if visit.form.get(ANYWAY.name):
        way_on = f"you have confirmed other values. To go ahead with these, tick “{ANYWAY.label}” again"
    try:
        with Doubts(visit.doubts.append, way_on=way_on).applied():
            yield
    except Doubt as doubt:  # a command gives the way on in brackets, and a page gives it a sentence
        raise Doubt(join_sentences([str(doubt).removesuffix(f" ({way_on})"), way_on]) + ".") from None


def encode_fields(visit: Visit, encoders: Mapping[str, Callable[[], Any]]) -> dict[str, Any]:
    """Call each field's encoder. Raises `InvalidFields` with their `ValueError`s and doubts."""
    results, errors, doubt = {}, {}, None
    for name, encode in encoders.items():
        try:
            with _stopping_at_doubts(visit):
                results[name] = encode()
        except ValueError as error:
            errors[name] = str(error)
        except Doubt as error:
            errors[name], doubt = str(error), error
    if errors:
        raise InvalidFields(errors) from doubt
    return results


def parse_pairs(label: str, text: str) -> list[tuple[str, str]]:
    """Parse lines of NAME=VALUE. Raises `Rejected`."""
    pairs = []
    for line in filter(str.strip, text.split("\n")):
        name, equals, value = line.partition("=")
        if not equals or not name.strip():
            raise Rejected(f"{label}: expected NAME=VALUE, got {line[:80]!r}")
        pairs.append((name.strip(), value))
    return pairs
