"""How to read the input, and which schemas to encode it with."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

BINARY: Final = "binary"
"""The --encoding that leaves input untouched."""


@dataclass(frozen=True, slots=True)
class Model:
    """What MODULE:NAME has named. `value` is something that `RegistrySerializer` takes as its schema."""

    name: str
    value: Any

    def __str__(self) -> str:
        return self.name


class ProtoOptions(NamedTuple):
    """A local `.proto` file, the directories of its imports, and its messages for values and keys."""

    file: str
    import_paths: tuple[str, ...]
    message: str | None
    key_message: str | None


@dataclass(frozen=True, slots=True)
class CsvOptions:
    """How to read CSV. None stands for what the file shows."""

    separator: str | None = None
    skip_lines: int = 0
    skip_footer: int = 0
    has_quotes: bool = True
    columns: Sequence[str] | None = None
    dropped: Sequence[str] = ()


class SchemaChoice(NamedTuple):
    """The schema for keys or values: a file or a model to register, or a version that the subject has."""

    file: str | Model | None
    subject: str | None
    kind: str | None
    message: str | None = None


class SchemaOptions(NamedTuple):
    """The schemas to encode with; None leaves keys or values as they are, unless `proto` has a message for them."""

    key: SchemaChoice | None
    value: SchemaChoice | None
    decimal_mark: str | None
    proto: ProtoOptions | None = None
