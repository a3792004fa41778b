"""Decides whether one Avro schema can read another's data.

The avro library judges names and types without parts. Its own walk loses the field's name, overflows the stack, keeps
wrong assumptions about recursive types, and accepts a field whose aliases are ambiguous.
"""

from avro.compatibility import ReaderWriterCompatibilityChecker, schema_name_equals
from avro.schema import ArraySchema, EnumSchema, FixedSchema, MapSchema, NamedSchema, RecordSchema, Schema, UnionSchema

from ottla.common.inputs.wording import shortened
from ottla.common.schemas.comparison import Comparison, SchemaFinding


class Resolution(Comparison[Schema]):
    """The rules have the names that Avro's own libraries report."""

    def differences(self, reader: Schema, writer: Schema) -> list[SchemaFinding]:
        if isinstance(writer, UnionSchema):
            return [finding for branch in writer.schemas for finding in self.compare(reader, branch)]
        if isinstance(reader, UnionSchema):
            return self._any_branch(reader, writer)
        if isinstance(reader, ArraySchema) and isinstance(writer, ArraySchema):
            return self.compare(reader.items, writer.items, "[]")
        if isinstance(reader, MapSchema) and isinstance(writer, MapSchema):
            return self.compare(reader.values, writer.values, "[]")
        if isinstance(reader, RecordSchema) and isinstance(writer, RecordSchema):
            renamed = [] if self._same_name(reader, writer) else [_finding("NAME_MISMATCH", reader, writer)]
            return renamed + self._fields(reader, writer)
        if reader.type == "error":  # a kind of record that the library's checker does not know
            return [_finding("TYPE_MISMATCH", reader, writer)]
        self.spend((_count(reader, "symbols") + _count(writer, "symbols") + _count(reader, "aliases")) // 20)
        checker = ReaderWriterCompatibilityChecker()  # type: ignore[no-untyped-call]
        result = checker.get_compatibility(reader, writer)
        return [_finding(rule.name.upper(), reader, writer) for rule in result.incompatibilities]

    def _any_branch(self, reader: UnionSchema, writer: Schema) -> list[SchemaFinding]:
        self.spend(len(reader.schemas) // 10)
        closest: list[SchemaFinding] = []
        for branch in reader.schemas:
            if isinstance(writer, NamedSchema) and not self._same_name(branch, writer):
                continue
            findings = self.compare(branch, writer)
            if not findings:
                return []
            if branch.type == writer.type:
                closest = findings
        return closest or [SchemaFinding("MISSING_UNION_BRANCH", f"the reader's union has no {_described(writer)}")]

    def _same_name(self, reader: Schema, writer: NamedSchema) -> bool:
        self.spend(_count(reader, "aliases") // 20)
        return isinstance(reader, NamedSchema) and schema_name_equals(reader, writer)

    def _fields(self, reader: RecordSchema, writer: RecordSchema) -> list[SchemaFinding]:
        self.spend(len(writer.fields) // 20)
        findings: list[SchemaFinding] = []
        fields = writer.fields_dict
        for field in reader.fields:
            names = field.name, *field.props["aliases"]
            self.spend(len(names))
            written = {each for each in names if each in fields}
            if len(written) > 1:
                message = f"the field and its aliases match {shortened(', '.join(sorted(written)))}"
                findings.append(SchemaFinding("AMBIGUOUS_ALIAS", message, (field.name,)))
            elif written:
                findings += self.compare(field.type, fields[written.pop()].type, field.name)
            elif not field.has_default:
                message = "the writer lacks this field, and the reader has no default for it"
                findings.append(SchemaFinding("READER_FIELD_MISSING_DEFAULT_VALUE", message, (field.name,)))
        return findings


def _count(type_: Schema, key: str) -> int:
    values = type_.get_prop(key)
    return len(values) if isinstance(values, list) else 0


def _finding(rule: str, reader: Schema, writer: Schema) -> SchemaFinding:
    if rule == "MISSING_ENUM_SYMBOLS" and isinstance(reader, EnumSchema) and isinstance(writer, EnumSchema):
        missing = ", ".join(sorted(set(writer.symbols).difference(reader.symbols)))
        return SchemaFinding(rule, f"the reader's enum lacks {shortened(missing)} and has no default")
    advice = " without an alias" if rule == "NAME_MISMATCH" else ""
    return SchemaFinding(rule, f"{_described(writer)} cannot be read as {_described(reader)}{advice}")


def _described(type_: Schema) -> str:
    size = f" of {type_.size} bytes" if isinstance(type_, FixedSchema) else ""
    return f"{type_.type} {shortened(type_.fullname)}{size}" if isinstance(type_, NamedSchema) else type_.type
