"""A JSON schema as a graph in the vocabulary of draft 2020-12, whichever draft it was written in."""

from collections.abc import Iterator
from decimal import Context
from fractions import Fraction
from typing import Any

from ottla.common.schemas.json_text import Number, dump, exact


class Node(dict[str, Any]):
    """A schema's assertions, and its `default`.

    A `$ref` is a member of `allOf`, so recursion makes a cycle. `type` is a list. `enum`, which also stands for
    `const`, maps `canonical` texts to values. Comparisons ignore `format`, so it is an attribute, if there is one.
    """

    __slots__ = ("format", "validator")
    format: str
    validator: Any
    """Set when the first value is validated against this node."""

    def __getstate__(self) -> tuple[None, dict[str, str]]:
        """Leave out the validator, which cannot be pickled. A serializer's pickle includes its schemas."""
        return None, {"format": self.format} if hasattr(self, "format") else {}

    def __repr__(self) -> str:
        return "a subschema"  # the validator puts this in messages, and a graph's text can be exponential


type Schema = Node | bool


def in_place(node: Schema) -> Iterator[Schema]:
    """Yield the subschemas that apply to the same value as `node`."""
    if isinstance(node, bool):
        return
    for keyword in ("allOf", "anyOf", "oneOf"):
        yield from node.get(keyword, ())
    for keyword in ("not", "if", "then", "else"):
        if keyword in node:
            yield node[keyword]
    yield from node.get("dependentSchemas", {}).values()


def canonical(value: Any) -> str:
    """Return a text that is the same for equal JSON values. Fractions must be instances of `Number`."""
    return dump(value, _canonical_number, sort_keys=True)


def _canonical_number(number: Number) -> str:
    written = exact(number)
    if number.is_integer():
        return repr(int(written))
    return repr(number) if written == exact(float(number)) else str(written.normalize(Context(prec=len(number.text))))


def is_multiple(number: float, divisor: float) -> bool:
    """Divide the numbers as they are written, since binary fractions make 0.07 no multiple of 0.01."""
    return Fraction(exact(number)) % Fraction(exact(divisor)) == 0
