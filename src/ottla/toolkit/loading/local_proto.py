"""Protobuf keys and values without a registry's prefix, whose schema is a local `.proto` file."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ottla.common.schemas.extra import MissingExtra, require_extra
from ottla.common.schemas.limits import MAX_REFERENCE_DEPTH
from ottla.common.schemas.model import InvalidSchema, InvalidValue, ParsedSchema, SchemaType, Source
from ottla.common.schemas.parsing import parse
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.options import ProtoOptions
from ottla.toolkit.loading.schema_sources import read_schema
lazy from ottla.common.schemas.protobuf.built_in import built_in_texts
lazy from ottla.common.schemas.protobuf.outline import outline
lazy from ottla.common.schemas.protobuf.schema import ProtobufSchema


class AmbiguousMessage(Refused):
    """The file declares several messages, and the options choose none."""


class LocalMessage:
    """One message of a file. Its methods raise `InvalidValue`.

    Attributes:
        file: The file's name, without its directory.
        name: The message's full name.
    """

    def __init__(self, file: str, source: Source, parsed: ParsedSchema, message: str | None) -> None:
        assert isinstance(parsed, ProtobufSchema)
        self.file, self.source, self.parsed = Path(file).name, source, parsed
        self.descriptor = parsed.descriptor(message)
        self.name: str = self.descriptor.full_name
        self._indexes = parsed.indexes_of(message)  # they follow a registry's prefix, so these records lack them

    def encode(self, value: Any) -> bytes:
        return self.parsed.encode(value, from_json=True, message=f".{self.name}")[len(self._indexes) :]

    def decode(self, data: bytes) -> Any:
        return self.parsed.decode(self._indexes + data, as_json=True)

    def has_unknown_fields(self, data: bytes) -> bool:
        return self.parsed.has_unknown_fields(self._indexes + data)


def read_messages(options: ProtoOptions) -> dict[str, LocalMessage]:
    """Return the messages for "key" and "value", as far as the options select them. Raises `Refused`."""
    file = options.file
    directories = [*map(Path, options.import_paths), Path(file).parent, Path()]
    chosen = {"key": options.key_message} if options.key_message else {}
    try:
        require_extra()
        source = _read_source(file, directories, {}, 0)
        parsed = parse(source)
        messages = {part: LocalMessage(file, source, parsed, name) for part, name in chosen.items()}
        if options.message or not chosen:
            if not options.message and len(names := parsed.message_names(nested=False)) > 1:
                raise AmbiguousMessage(f"{file} declares {', '.join(names[:20])}; choose one with --message")
            messages["value"] = LocalMessage(file, source, parsed, options.message)
    except MissingExtra as error:
        raise Refused(str(error)) from None
    except (InvalidSchema, InvalidValue, OSError) as error:
        raise Refused(f"{file}: {error}") from None
    return messages


def _read_source(file: str, directories: Sequence[Path], known: dict[str, Source], depth: int) -> Source:
    """Read a file with all that it imports. As for protoc, an import is relative to one of the `directories`."""
    if depth > MAX_REFERENCE_DEPTH:
        raise Refused(f"{file}: the imports form a cycle, or are nested more than {MAX_REFERENCE_DEPTH} deep")
    text = read_schema(file, "protobuf").text
    imports = outline(text).imports
    for name in imports:
        found = next((directory / name for directory in directories if (directory / name).is_file()), None)
        if found is None and name not in built_in_texts():
            raise Refused(f"{file} imports {name!r}, which was not found; name its base directory with --proto-path")
        if found is not None and name not in known:
            known[name] = _read_source(str(found), directories, known, depth + 1)
    return Source(SchemaType.PROTOBUF, text, tuple((name, known[name]) for name in imports if name in known))
