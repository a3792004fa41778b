"""What the registry stores."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from ottla.common.schemas.model import Reference, SchemaType
from ottla.server.registry import names

MAX_NUMBER: Final = 2**31 - 1
"""The highest id and version, which clients hold in 32 bits."""
CONTRACT_FIELDS: Final = ("metadata", "ruleSet")
"""Confluent's data contracts. A rule set is kept where a topic has it, but cannot be set."""

Json = dict[str, Any]


class Mode(StrEnum):
    """Which changes a subject accepts."""

    READWRITE = "READWRITE"
    READONLY = "READONLY"
    READONLY_OVERRIDE = "READONLY_OVERRIDE"
    IMPORT = "IMPORT"


class Content(NamedTuple):
    """A schema as it is stored. `type` may be one that only a plugin of another registry knows."""

    type: str
    text: str
    references: tuple[Reference, ...] = ()

    @property
    def is_descriptor(self) -> bool:
        """Whether a client sent a Protobuf schema as a descriptor in base64."""
        return self.type == SchemaType.PROTOBUF and ";" not in self.text and "{" not in self.text


@dataclass(frozen=True, slots=True, eq=False)
class Version:
    """One version of a subject.

    Attributes:
        others: The stored fields that this registry does not interpret.
        printed: Caches the text as this release prints it, with and without normalisation.
    """

    subject: str
    number: int
    id: int
    guid: str
    content: Content
    is_deleted: bool = False
    others: Mapping[str, Any] = field(default_factory=dict)
    printed: dict[bool, str | None] = field(default_factory=dict)

    def __str__(self) -> str:
        return f"version {self.number} of subject {self.subject!r}"

    @property
    def context(self) -> str:
        return names.split(self.subject)[0]

    @property
    def contract(self) -> Json:
        return {name: self.others[name] for name in CONTRACT_FIELDS if self.others.get(name)}

    @property
    def targets(self) -> list[tuple[str, int]]:
        """The subject and version of each reference."""
        return [(names.qualify(one.subject, self.context), one.version) for one in self.content.references]
