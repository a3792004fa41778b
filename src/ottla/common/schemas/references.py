"""Flattens the graph of a schema's references."""

from ottla.common.schemas.limits import MAX_REFERENCE_DEPTH, MAX_REFERENCES, MAX_SCHEMA_BYTES, MAX_TOTAL_BYTES
from ottla.common.schemas.model import InvalidSchema, Source


def dependencies(source: Source) -> list[tuple[str, Source]]:
    """Return all that `source` references, directly or not, each once and after what it references itself.

    Raises `InvalidSchema` if a limit is exceeded or a reference has another format.
    """
    total = _size(source.text, "the schema")
    found: list[tuple[str, Source]] = []
    # Hashing a Source would visit every path to a shared reference, which is exponential.
    seen: set[tuple[str, str]] = set()

    def visit(parent: Source, depth: int) -> None:
        nonlocal total
        for name, child in parent.references:
            if (name, child.text) in seen:
                continue
            seen.add((name, child.text))
            if child.type != source.type:
                raise InvalidSchema(f"the reference {name!r} is of type {child.type}, expected {source.type}")
            if depth > MAX_REFERENCE_DEPTH:
                raise InvalidSchema(f"references are nested more than {MAX_REFERENCE_DEPTH} deep")
            if len(seen) > MAX_REFERENCES:
                raise InvalidSchema(f"the schema has more than {MAX_REFERENCES} references, counting indirect ones")
            total += _size(child.text, f"the reference {name!r}")
            if total > MAX_TOTAL_BYTES:
                raise InvalidSchema(f"the schema and its references have more than {MAX_TOTAL_BYTES} bytes")
            visit(child, depth + 1)
            found.append((name, child))

    visit(source, 1)
    return found


def _size(text: str, what: str) -> int:
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise InvalidSchema(f"{what} is not valid Unicode") from None
    if size > MAX_SCHEMA_BYTES:
        raise InvalidSchema(f"{what} has {size} bytes; the limit is {MAX_SCHEMA_BYTES}")
    return size
