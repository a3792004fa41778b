"""Decides whether one Avro schema can read another's data, by the specification's rules of schema resolution."""

from __future__ import annotations

from typing import Final

from ottla.schemas.avro.types import NO_DEFAULT, Collection, Enum, Fixed, Named, Record, Type, Union
from ottla.schemas.comparison import Comparison, Finding
from ottla.schemas.json_text import shortened

_PROMOTIONS: Final = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}


class Resolution(Comparison[Type]):
    """The rules have the names that Avro's own libraries report."""

    def differences(self, reader: Type, writer: Type) -> list[Finding]:
        if isinstance(writer, Union):
            return [finding for branch in writer.branches for finding in self.compare(reader, branch)]
        if isinstance(reader, Union):
            return self._any_branch(reader, writer)
        if reader.kind != writer.kind:
            if reader.kind in _PROMOTIONS.get(writer.kind, ()):
                return []
            return [Finding("TYPE_MISMATCH", f"{_described(writer)} cannot be read as {_described(reader)}")]
        if isinstance(reader, Collection) and isinstance(writer, Collection):
            return self.compare(reader.element, writer.element, "[]")
        if isinstance(reader, Named) and isinstance(writer, Named):
            return self._names(reader, writer) + self._contents(reader, writer)
        return []

    def _any_branch(self, reader: Union, writer: Type) -> list[Finding]:
        self.spend(len(reader.branches) // 20)
        closest: list[Finding] = []
        for branch in reader.branches:
            if isinstance(writer, Named) and not (isinstance(branch, Named) and self._answers_to(branch, writer)):
                continue
            findings = self.compare(branch, writer)
            if not findings:
                return []
            if branch.kind == writer.kind:
                closest = findings
        return closest or [Finding("MISSING_UNION_BRANCH", f"the reader's union has no {_described(writer)}")]

    def _names(self, reader: Named, writer: Named) -> list[Finding]:
        if self._answers_to(reader, writer):
            return []
        return [Finding("NAME_MISMATCH", f"the reader's {_described(reader)} has no alias {shortened(writer.label)}")]

    def _answers_to(self, reader: Named, writer: Named) -> bool:
        self.spend(len(reader.aliases) // 20)
        return reader.name == writer.name or writer.label in reader.aliases

    def _contents(self, reader: Named, writer: Named) -> list[Finding]:
        if isinstance(reader, Record) and isinstance(writer, Record):
            return self._fields(reader, writer)
        if isinstance(reader, Fixed) and isinstance(writer, Fixed) and reader.size != writer.size:
            return [Finding("FIXED_SIZE_MISMATCH", f"{writer.size} bytes cannot be read as {reader.size}")]
        if isinstance(reader, Enum) and isinstance(writer, Enum) and reader.default is None:
            self.spend(len(writer.symbols) // 20)
            if missing := ", ".join(symbol for symbol in writer.symbols if symbol not in reader.indexes):
                message = f"the reader's enum lacks {shortened(missing)} and has no default"
                return [Finding("MISSING_ENUM_SYMBOLS", message)]
        return []

    def _fields(self, reader: Record, writer: Record) -> list[Finding]:
        findings: list[Finding] = []
        for name, field in reader.fields.items():
            self.spend(1 + len(field.aliases))
            written = {each for each in (name, *field.aliases) if each in writer.fields}
            if len(written) > 1:
                message = f"the field and its aliases match {shortened(', '.join(sorted(written)))}"
                findings.append(Finding("AMBIGUOUS_ALIAS", message, (name,)))
            elif written:
                findings += self.compare(field.type, writer.fields[written.pop()].type, name)
            elif field.default is NO_DEFAULT:
                message = "the writer lacks this field, and the reader has no default for it"
                findings.append(Finding("READER_FIELD_MISSING_DEFAULT_VALUE", message, (name,)))
        return findings


def _described(type_: Type) -> str:
    return f"{type_.kind} {shortened(type_.label)}" if isinstance(type_, Named) else type_.kind
