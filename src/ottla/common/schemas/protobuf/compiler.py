"""Compiles a schema and its references, each given as text or as a base64 descriptor."""

import base64
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import DecodeError

from ottla.common.schemas.model import InvalidSchema, Source
from ottla.common.schemas.protobuf.built_in import built_in_outline, built_in_texts
from ottla.common.schemas.protobuf.files import Files, qualified
from ottla.common.schemas.protobuf.outline import Outline, outline
from ottla.common.schemas.protobuf.printer import print_file
from ottla.common.schemas.protobuf.protoc import PROTOC
from ottla.common.schemas.references import dependencies

_IMPORT_NAME: Final = re.compile(r"[\w@+~.\- /]{1,500}")
_META: Final = "confluent/meta.proto"
_UNKNOWN_META: Final = re.compile(r'Option "\(\.?confluent\.\w+_meta\)" unknown')


def compile_source(source: Source) -> Files:
    """Compile a schema. Raises `InvalidSchema`."""
    references: dict[str, Outline] = {}
    for name, text in _chosen_references(source):
        try:
            references[name] = _standard_text(text, references)
        except InvalidSchema as error:
            raise InvalidSchema(f"{name}: {error}") from None
    return _compile_text(_standard_text(source.text, references), references)


def _chosen_references(source: Source) -> Iterator[tuple[str, str]]:
    """Yield the name and the text of each file to compile, after the files that it imports.

    References can lead to several versions of one file, of which a later one replaces an earlier one. But if the schema
    itself refers to a version of that file, no other version replaces it.
    """
    own_versions = {name: reference.text for name, reference in source.references}
    seen: set[str] = set()
    for name, reference in dependencies(source):
        _check_name(name)
        # Some clients register Google's files, but options and JSON depend on the real definitions.
        is_built_in = name.startswith("google/protobuf/") and name in built_in_texts()
        is_overruled = name in seen and own_versions.get(name, reference.text) != reference.text
        if not (is_built_in or is_overruled):
            seen.add(name)
            yield name, reference.text


def _check_name(name: str) -> None:
    if not _IMPORT_NAME.fullmatch(name) or {"", ".", ".."} & set(name.split("/")):
        raise InvalidSchema(
            f"the reference name {name[:100]!r} is not a relative path such as 'shop/order.proto'; "
            "use letters, digits, spaces and _@+~.-/, without '.' or '..' as a directory"
        )


def _standard_text(text: str, references: Mapping[str, Outline]) -> Outline:
    """Return a schema as text that protoc accepts. Descriptors are printed, so all that is accepted can be stored."""
    if not text.strip():
        raise InvalidSchema("the schema is empty")
    descriptor = _decode_descriptor(text)
    if descriptor is None:
        # With only CR as line endings, protoc would take all that follows a `//` for a comment.
        scanned = outline(text if "\n" in text else text.replace("\r", "\n"))
        if not scanned.map_entries:
            return scanned
        descriptor = _with_map_entries(_compile_text(scanned, references), scanned.map_entries)
    imports = [*descriptor.dependency, *descriptor.option_dependency]
    return outline(print_file(Files(PROTOC.compile(descriptor, _imported_texts(imports, references)))))


def _decode_descriptor(text: str) -> FileDescriptorProto | None:
    try:
        descriptor = FileDescriptorProto.FromString(base64.b64decode("".join(text.splitlines()).strip(), validate=True))
    except ValueError, DecodeError:
        return None
    descriptor.ClearField("source_code_info")
    return descriptor if descriptor.ListFields() else None


def _with_map_entries(files: Files, paths: Iterable[list[str]]) -> FileDescriptorProto:
    for path in paths:
        message = files.messages.get(qualified(files.root.package, ".".join(path)))
        if message is None:
            raise InvalidSchema("the option map_entry is allowed only in a message")
        message.options.map_entry = True
    return files.root


def _compile_text(scanned: Outline, references: Mapping[str, Outline]) -> Files:
    try:
        return Files(PROTOC.compile(scanned.text, _imported_texts(scanned.imports, references)))
    except InvalidSchema as error:
        if _META in scanned.imports or not _UNKNOWN_META.search(str(error)):
            raise
    # Confluent's registry accepts its own options without their import. At the end, it moves no line of an error.
    return _compile_text(outline(f'{scanned.text}\nimport "{_META}";'), references)


def _imported_texts(imports: Iterable[str], references: Mapping[str, Outline]) -> dict[str, str]:
    """Return the texts of the direct and indirect imports, or refuse one that is neither referenced nor built in."""
    texts: dict[str, str] = {}
    pending = list(imports)
    while pending:
        name = pending.pop()
        if name in texts:
            continue
        if name not in references and name not in built_in_texts():
            raise InvalidSchema(f"the import {name[:100]!r} has no reference; add a reference with that name")
        imported = references.get(name) or built_in_outline(name)
        texts[name] = imported.text
        pending += imported.imports
    return texts
