"""Checks that the installed Pydantic builds the models that `Chooser` names.

`Outline` and `SchemaCopy` rely on what Pydantic does not document: the layout of core schemas, when it reuses a class's
validator, and where `__init__` finds the validator. If any of that changed, Pydantic would silently take the first
model that fits. So before a program's union is read, a small example is read whose answer is known.
"""

from functools import cache
from typing import Annotated, Any

from pydantic import BaseModel, BeforeValidator, TypeAdapter

from ottla.client.registry.pydantic_models.choice import Chooser
from ottla.client.registry.pydantic_models.places import Outline, parts_of
from ottla.client.registry.pydantic_models.schema_copy import SchemaCopy, UnsupportedPydantic
from ottla.common.schemas.named import branch_record


def check_assumptions(outline: Outline) -> None:
    """Raise `UnsupportedPydantic` unless the examples that resemble a model's unions are read correctly."""
    _check_whole_record()
    if any(place is not outline.root for place in outline.root.unions) or outline.unreached_unions:
        _check_fields(has_init=any(part.get("custom_init") for part in parts_of(outline.schema)))


class _Paid(BaseModel):
    cents: int


class _Refunded(BaseModel):
    cents: int


_RECORD = branch_record("_Refunded", {"cents": 5}, options=("_Paid", "_Refunded"))


@cache
def _check_whole_record() -> None:
    """Read a union that is the whole record."""
    _expect(_Paid | _Refunded, _RECORD, _Refunded(cents=5))


@cache
def _check_fields(*, has_init: bool) -> None:
    """Read unions in a nested model: in collections, and after a validator that drops the record's name."""

    class Entry(BaseModel):
        events: dict[str, list[tuple[_Paid | _Refunded | None]]] = {}
        edited: Annotated[_Paid | _Refunded, BeforeValidator(lambda event: {**event})]

        if has_init:

            def __init__(self, **fields: Any) -> None:
                super().__init__(**fields)

    class Ledger(BaseModel):
        entry: Entry

    def fields_with(event: object) -> dict[str, Any]:
        return {"events": {"all": [(event,)]}, "edited": event}

    expected = Ledger(entry=Entry.model_construct(**fields_with(_Refunded(cents=5))))
    _expect(Ledger, {"entry": fields_with(_RECORD)}, expected)


def _expect(annotation: Any, data: object, expected: BaseModel) -> None:
    """Raise `UnsupportedPydantic` unless `data` is read as `expected`."""
    chooser = Chooser(is_json=False)
    try:
        result = SchemaCopy(Outline(TypeAdapter(annotation).core_schema), chooser).validator().validate_python(data)
    except Exception as error:
        raise UnsupportedPydantic from error
    if result != expected:
        raise UnsupportedPydantic
