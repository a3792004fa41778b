"""Schemas as a registry's API carries them."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Self

from ottla.client.arguments.validation import check_fields, conform
from ottla.common.schemas.model import Reference, SchemaType

if TYPE_CHECKING:
    from ottla.client.arguments.forms import ConvertedField

type SchemaTypeLike = SchemaType | Literal["avro", "json", "protobuf", "AVRO", "JSON", "PROTOBUF"]


@dataclass(frozen=True, slots=True)
class Schema:
    """A schema's text.

    Attributes:
        text: Avro's or JSON Schema's JSON, or the content of a `.proto` file.
        type: The format.
        references: The registered versions that define the types or files which the text names.
    """

    text: str
    if not TYPE_CHECKING:  # first, because the reference shows that one
        type: SchemaType = SchemaType.AVRO
    else:
        type: ConvertedField[SchemaTypeLike, SchemaType] = ConvertedField()
    references: Sequence[Reference] = ()

    def __post_init__(self) -> None:
        check_fields(self)
        object.__setattr__(self, "references", tuple(self.references))

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Self:
        """Read the schema in a registry's response."""
        references = [
            Reference(
                conform("name", row["name"], str),
                conform("subject", row["subject"], str),
                conform("version", row["version"], int),
            )
            for row in document.get("references") or ()
        ]
        return cls(document["schema"], document.get("schemaType") or SchemaType.AVRO, references)

    def to_json(self) -> dict[str, Any]:
        """Return the body of a request. Defaults are left out, because old registries refuse those fields."""
        body: dict[str, Any] = {"schema": self.text}
        if self.type is not SchemaType.AVRO:
            body["schemaType"] = self.type.value
        if self.references:
            body["references"] = [asdict(reference) for reference in self.references]
        return body


@dataclass(frozen=True, slots=True)
class RegisteredSchema:
    """One version of a subject.

    Attributes:
        subject: The subject's name.
        version: The version within the subject, from 1.
        id: The id that records carry in their prefix.
        schema: The schema as stored.
        guid: The id that records carry in a header, or None if the registry has none.
    """

    subject: str
    version: int
    id: int
    schema: Schema
    guid: str | None = None

    def __post_init__(self) -> None:
        check_fields(self)

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> Self:
        """Read a registry's response."""
        schema = Schema.from_json(document)
        return cls(document["subject"], document["version"], document["id"], schema, document.get("guid"))


class SubjectVersion(NamedTuple):
    """A place where a schema is registered."""

    subject: str
    version: int


class Verdict(NamedTuple):
    """The result of a compatibility check, with the registry's reasons if it failed."""

    is_compatible: bool
    messages: Sequence[str] = ()
