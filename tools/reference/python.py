"""Generates `python.md`, and a page in `python/` for each public module, from the docstrings of the public modules."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

import griffe

SOURCE: Final = Path(__file__).parents[2] / "src"

PUBLIC_MODULES: Final = (
    "ottla",
    "ottla.client",
    "ottla.client.sync",
    "ottla.client.admin",
    "ottla.client.registry",
    "ottla.client.security",
    "ottla.client.errors",
    "ottla.client.serializers",
    "ottla.client.partitioner",
    "ottla.client.lite",
    "ottla.tables",
    "ottla.acls",
    "ottla.errors",
    "ottla.model",
    "ottla.times",
    "ottla.commitlog",
    "ottla.testing",
    "ottla.testing.cluster",
    "ottla.testing.clock",
    "ottla.testing.faults",
    "ottla.testing.memory",
)

HEAD: Final = """\
# Python API

Each module has a page, which `make docs` generates from the docstrings. These pages define the public interface.
If a release changes any of it, the changelog gives the upgrade step. All else is internal.

`ottla.errors` also has one exception class for each [error code](errors.md).
"""

BY_NAME_ONLY: Final = ("ottla.testing.memory.", "ottla.testing.faults.FaultyFileSystem")
"""These get no description, because only Ottla's own tests need them."""

MAX_SIGNATURE_WIDTH: Final = 100


def python_page() -> str:
    """Return `python.md`, which lists the modules and links their names."""
    blocks = [HEAD]
    for path in PUBLIC_MODULES:
        module = _module(path)
        summary = module.docstring.value.partition("\n")[0]
        names = [f"[`{member.name}`](python/{_target(member)})" for member in _exports(module)]
        blocks += [f"## {path}", f"[{summary}](python/{path}.md)", ", ".join(names)]
    return _join(blocks)


def module_page(path: str) -> str:
    """Return the page of a public module. A name that an earlier module exports too is only linked."""
    module = _module(path)
    blocks = [f"# {path}", "Part of the [Python API](../python.md).", *_docstring(module)]
    reexports = []
    for member in _exports(module):
        if _home(member) != path:
            reexports.append(f"[`{member.name}`]({_target(member)})")
            continue
        blocks.append(f"## {member.name}")
        if not f"{path}.{member.name}".startswith(BY_NAME_ONLY):
            blocks += _definition(member)
    if reexports:
        blocks += ["## Also exported", ", ".join(reexports)]
    return _join(blocks)


def _join(blocks: list[str]) -> str:
    return "\n\n".join(block.strip("\n") for block in blocks if block) + "\n"


@cache
def _package() -> griffe.Module:
    return griffe.load("ottla", search_paths=[SOURCE], docstring_parser="google", allow_inspection=False)


def _module(path: str) -> griffe.Module:
    return _package().modules_collection[path]


@cache
def _homes() -> dict[str, str]:
    """Map each definition to the first public module that exports it, whose page describes it."""
    homes: dict[str, str] = {}
    for path in PUBLIC_MODULES:
        for member in _exports(_module(path)):
            homes.setdefault(member.canonical_path, path)
    return homes


def _home(member: griffe.Object) -> str:
    return _homes()[member.canonical_path]


def _target(member: griffe.Object, method: str = "") -> str:
    """Return the link to a definition or to one of its methods, relative to `python/`."""
    return f"{_home(member)}.md#{member.name.lower()}{method}"


def _exports(module: griffe.Module) -> Iterator[griffe.Object]:
    """Yield the classes and functions in `__all__` or, without it, those defined in the module."""
    for member in module.members.values():
        if not member.is_public:
            continue
        is_listed_class = member.is_class and "code" not in member.keywords  # error codes have their own page
        if is_listed_class or member.is_function:
            yield member


def _definition(definition: griffe.Object) -> Iterator[str]:
    if definition.is_function:
        yield _signature(definition.name, definition)
        yield from _docstring(definition)
        return
    members = definition.all_members
    constructor = members.get("__init__")
    if constructor is not None:
        yield _signature(definition.name, constructor)
    yield from _docstring(definition)
    if constructor is not None:
        yield from _docstring(constructor)
    public = [member for name, member in members.items() if not name.startswith("_")]
    attributes = [member for member in public if member.is_attribute and _is_declared(member)]
    derived = [member.name for member in attributes if str(member.value).startswith("blocking(")]
    left_out = {*derived, *_described_fields(definition)}
    yield "\n".join(_attribute(member) for member in attributes if member.name not in left_out)
    if derived:
        asyncio_form = _asyncio_form(definition)
        links = (f"[`{name}`]({_target(asyncio_form, name)})" for name in derived)
        yield f"Blocking forms of the asyncio methods, with the same arguments and results: {', '.join(links)}."
    for method in public:
        if method.is_function:
            yield f"### {definition.name}.{method.name}"
            yield from _definition(method)


def _asyncio_form(blocking: griffe.Object) -> griffe.Object:
    """Return the class of the same name that a blocking client wraps."""
    modules = (_module(path) for path in PUBLIC_MODULES if path != "ottla.client.sync")
    return next(module.members[blocking.name] for module in modules if blocking.name in module.members)


def _described_fields(definition: griffe.Object) -> Iterator[str]:
    """Yield the fields that a class's signature declares and its "Attributes" describe, which need no further line."""
    constructor = definition.all_members.get("__init__")
    if constructor is None or definition.docstring is None:
        return
    for section in definition.docstring.parse(warnings=False):
        if section.kind.value != "attributes":
            continue
        for item in section.value:
            field = definition.all_members.get(item.name)
            if item.name in constructor.parameters and field is not None and field.docstring is None:
                yield item.name


def _is_declared(attribute: griffe.Attribute) -> bool:
    """Exclude undocumented attributes that a constructor merely assigns, and inherited ones."""
    return attribute.docstring is not None or not (_is_assigned(attribute) or attribute.inherited)


def _is_assigned(attribute: griffe.Attribute) -> bool:
    """Return whether a constructor sets the attribute. Otherwise its value is the default of a field."""
    constructor = attribute.parent.members.get("__init__")
    if constructor is None or not constructor.lineno or attribute.labels != {"instance-attribute"}:
        return False
    return constructor.lineno <= attribute.lineno <= constructor.endlineno


def _attribute(attribute: griffe.Attribute) -> str:
    declaration = attribute.name if attribute.annotation is None else f"{attribute.name}: {attribute.annotation}"
    has_default = attribute.parent.is_class and attribute.value is not None and not _is_assigned(attribute)
    if attribute.annotation is not None and has_default:
        declaration += f" = {attribute.value}"
    return _item(declaration, attribute.docstring.value if attribute.docstring else "")


def _signature(name: str, function: griffe.Function) -> str:
    stars = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}
    parts: list[str] = []
    for parameter in function.parameters:
        if parameter.name in ("self", "cls"):
            continue
        if parameter.kind is griffe.ParameterKind.keyword_only and not any(part[0] == "*" for part in parts):
            parts.append("*")
        default = "" if parameter.default is None or parameter.kind in stars else f" = {parameter.default}"
        annotation = re.sub(r"^Annotated\[(.*), \w+\]$", r"\1", str(parameter.annotation))  # without its converter
        parts.append(f"{stars.get(parameter.kind, '')}{parameter.name}: {annotation}{default}")
    start = f"{'async ' if 'async' in function.labels else ''}{name}("
    end = ")" if function.name == "__init__" else f") -> {function.returns}"
    text = start + ", ".join(parts) + end
    if len(text) > MAX_SIGNATURE_WIDTH:
        text = "\n".join([start, *(f"    {part}," for part in parts), end])
    return f"```python\n{text}\n```"


def _docstring(definition: griffe.Object) -> Iterator[str]:
    if definition.docstring is None:
        return
    for section in definition.docstring.parse(warnings=False, returns_multiple_items=False):
        kind = section.kind.value
        if kind == "text":
            yield section.value
        elif kind == "admonition":
            yield f"**{section.title}:**\n\n{section.value.description}"
        elif kind in ("returns", "yields"):
            yield f"**{kind.title()}:** {' '.join(section.value[0].description.split())}"
        else:
            yield f"**{kind.title()}:**"
            yield "\n".join(_item(getattr(item, "name", item.annotation), item.description) for item in section.value)


def _item(name: object, description: str) -> str:
    return f"* `{name}`: {' '.join(description.split())}" if description else f"* `{name}`"
