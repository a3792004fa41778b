"""Finds what a `$ref` points to, within a schema and its references. Nothing is ever fetched or read."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urljoin

from ottla.common.schemas.json_text import load, shown
from ottla.common.schemas.limits import MAX_NAME_LENGTH
from ottla.common.schemas.model import InvalidSchema, Source
from ottla.common.schemas.references import dependencies

_METASCHEMA: Final = re.compile(r"https?://json-schema\.org/draft(?:-0([467])|/(2019|2020)-\d\d)/schema#?")
_DATA: Final = frozenset({"const", "default", "enum", "examples"})
_MAPS: Final = frozenset(
    {"$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"}
)
_NO_BASE: Final = "/"


class Place(NamedTuple):
    """A part of a document, with the URI against which its references are resolved."""

    content: Any
    document: Document
    base: str


@dataclass(eq=False, slots=True)
class Document:
    """One schema text. `draft` is 4, 6, 7, 2019 or 2020, or None if it declares none of them."""

    content: Any
    draft: int | None
    base: str = _NO_BASE
    references: dict[str, Document] = field(default_factory=dict)
    places: dict[str, Place] = field(default_factory=dict)  # by `$id`, or by that and an anchor
    bases: dict[int, str] = field(default_factory=dict)  # by the id() of each object that has an `$id`

    @property
    def root(self) -> Place:
        return Place(self.content, self, self.base)

    @property
    def ref_hides_siblings(self) -> bool:
        return self.draft is None or self.draft <= 7


class Documents:
    """A schema and all that it references."""

    def __init__(self, source: Source) -> None:
        self._loaded: dict[tuple[str, str], Document] = {}
        self._places: dict[str, Place] = {}
        sources = dependencies(source)
        for name, dependency in sources:
            try:
                self._load(name, dependency)
            except InvalidSchema as error:
                raise InvalidSchema(f"in the reference {shown(name)}: {error}") from None
        self.main = self._load("", source)
        for name, each in (*sources, ("", source)):
            document = self._loaded[name, each.text]
            for child_name, child in each.references:
                target = self._loaded.get((child_name, child.text))
                if target is not None:
                    document.references[child_name] = document.references[_join(document.base, child_name)] = target

    def _load(self, name: str, source: Source) -> Document:
        content = load(source.text)
        declared = content.get("$schema") if isinstance(content, dict) else None
        match = _METASCHEMA.fullmatch(declared) if isinstance(declared, str) else None
        location = _join(_NO_BASE, name)
        document = Document(content, int(match[1] or match[2]) if match else None)
        _index(Place(content, document, location))
        document.base = document.bases.get(id(content), location)
        document.places.setdefault(location, document.root)
        self._places |= document.places
        self._loaded[name, source.text] = document
        return document

    def resolve(self, ref: str, origin: Place, *, dynamic: bool = False) -> Place:
        """Return the target of a reference. A `dynamic` one prefers the main schema's anchor of that name."""
        address, _, fragment = ref.partition("#")
        resource = self._resource(address, origin)
        if resource is None:
            if _METASCHEMA.fullmatch(address):
                return Place(True, origin.document, origin.base)
            raise InvalidSchema(f"the $ref {shown(ref)} is not among the schema's references, and is never fetched")
        fragment = unquote(fragment)
        target: Place | None
        if fragment.startswith("/") or not fragment:
            target = _follow(resource, fragment)
        else:
            target = resource.document.places.get(f"{resource.base}#{fragment}")
        if target is None:
            raise InvalidSchema(f"the $ref {shown(ref)} points to nothing")
        if dynamic and _is_dynamic(target, fragment):
            outer = self.main.places.get(f"{self.main.base}#{fragment}") if fragment else self.main.root
            if outer is not None and _is_dynamic(outer, fragment):
                return outer
        return target

    def _resource(self, address: str, origin: Place) -> Place | None:
        uri = _join(origin.base, address)
        document = origin.document
        if address and (named := document.references.get(address) or document.references.get(uri)):
            return named.root
        return document.places.get(uri) or self._places.get(uri) or self._places.get(_join(_NO_BASE, address))


def _join(base: str, address: str) -> str:
    try:
        uri = urljoin(base, address).partition("#")[0] if address else base
    except ValueError:
        raise InvalidSchema(f"{shown(address)} is not a valid URI") from None
    if len(uri) > MAX_NAME_LENGTH:
        raise InvalidSchema(f"the URI {shown(uri)} has more than {MAX_NAME_LENGTH} characters")
    return uri


def _index(place: Place) -> None:
    """Record the identifiers and anchors at and below `place`."""
    content, document, base = place
    if not isinstance(content, dict):
        return
    identifier = content.get("id" if document.draft == 4 else "$id")
    anchors = [content.get("$anchor"), content.get("$dynamicAnchor")]
    hidden = "$ref" in content and document.ref_hides_siblings and content is not document.content
    if isinstance(identifier, str) and not hidden:
        address, _, anchor = identifier.partition("#")
        anchors.append(anchor)
        if address:
            base = document.bases[id(content)] = _join(base, address)
            place = Place(content, document, base)
            document.places.setdefault(base, place)
    for name in anchors:
        if isinstance(name, str) and name:
            document.places.setdefault(f"{base}#{name}", place)
    for child in subschemas(content):
        _index(Place(child, document, base))


def subschemas(content: dict[str, Any]) -> Iterator[Any]:
    """Yield the values directly inside a schema that may be schemas themselves."""
    for keyword, value in content.items():
        if isinstance(value, dict) and keyword not in _DATA:
            yield from value.values() if keyword in _MAPS else (value,)
        elif isinstance(value, list) and keyword not in _DATA:
            yield from value


def _follow(resource: Place, pointer: str) -> Place | None:
    content, document, base = resource
    for token in pointer.split("/")[1:]:
        key = token.replace("~1", "/").replace("~0", "~")
        if isinstance(content, dict) and key in content:
            content = content[key]
        elif isinstance(content, list) and re.fullmatch("[0-9]{1,9}", key) and int(key) < len(content):
            content = content[int(key)]
        else:
            return None
        base = document.bases.get(id(content), base)
    return Place(content, document, base)


def _is_dynamic(place: Place, anchor: str) -> bool:
    if not isinstance(place.content, dict):
        return False
    return bool(place.content.get("$dynamicAnchor") == anchor if anchor else place.content.get("$recursiveAnchor"))
