"""Random schemas, each with a function that makes random values for confluent-kafka's serializers.

Names, symbols and keys come from small sets, so that branches resemble each other and keys resemble branch names.
"""

import math
import struct
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import count
from uuid import UUID

from google.protobuf import (
    any_pb2,
    descriptor_pool,
    duration_pb2,
    field_mask_pb2,
    message_factory,
    struct_pb2,
    timestamp_pb2,
    wrappers_pb2,
)
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto

TEXTS = ["", "A", "B", "ab", "19.90", "NaN", "null", "2026-03-04", '"q"', "£ü", "🦦\u2028\n\0", '{"long":1}', "x" * 70]
KEYS = ["id", "x", "long", "string", "map", "array", "null", "shop.T1", "T2", "ü"]
DOUBLES = [0.0, -0.0, 1.0, 0.1, 1e-300, 2.0**63, 1 / 3, math.inf, math.nan]
FLOATS = [struct.unpack("f", struct.pack("f", each))[0] for each in (0.0, 1.0, 0.1, -1e38, 1 / 3, -math.inf, math.nan)]
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def integer(rng, bits, *, signed=True):
    lowest, highest = (-(2 ** (bits - 1)), 2 ** (bits - 1) - 1) if signed else (0, 2**bits - 1)
    return rng.choice([0, 1, 64, lowest, highest, 20260304, rng.randint(lowest, highest)])


def blob(rng):
    return rng.choice([b"A", b"ab", b"19.90", b"\x02x", b"\xff\0", rng.randbytes(rng.randint(1, 80))])


def some(rng, make):
    return [make() for _ in range(rng.choice([0, 1, 1, 1, 2, 3]))]


class AvroTypes:
    """`any` returns a type and its maker of values. A union's values name their branch, as fastavro takes them."""

    def __init__(self, rng):
        self._rng = rng
        self._numbers = count(1)

    def any(self, depth=3):
        return self._union(depth) if self._rng.random() < 0.5 else self._branch(depth)

    def root(self):
        """Confluent's serializer takes neither null nor a decimal as the whole value."""
        while True:
            type_, make = self.any()
            if type_ != "null" and not (isinstance(type_, dict) and type_["type"] == "bytes"):
                return type_, make

    def _branch(self, depth):
        makers = [self._primitive, self._primitive, self._logical, self._enum, self._fixed]
        makers += [self._record] * 4 + [self._array, self._map, self._map] if depth else []
        return self._rng.choice(makers)(depth - 1)

    def _union(self, depth):
        branches = {}
        for _ in range(self._rng.randint(1, 5)):
            type_, make = self._branch(depth)
            branches[type_ if isinstance(type_, str) else type_.get("name", type_["type"])] = type_, make
            if isinstance(type_, dict) and "name" in type_ and self._rng.random() < 0.5:
                twin = self._name()
                branches[twin] = self._twin(type_, twin), make

        def make_value():
            name = self._rng.choice(list(branches))
            return name, branches[name][1]()

        return [type_ for type_, _ in branches.values()], make_value

    def _twin(self, type_, name):
        """The same type under another name. It refers to the named types inside the first."""

        def referring(node):
            if isinstance(node, list):
                return list(map(referring, node))
            if isinstance(node, str) or "name" in node:
                return node if isinstance(node, str) else node["name"]
            return node | {key: referring(node[key]) for key in ("items", "values") if key in node}

        fields = [field | {"type": referring(field["type"])} for field in type_.get("fields", ())]
        return type_ | {"name": name} | ({"fields": fields} if "fields" in type_ else {})

    def _name(self):
        return f"{self._rng.choice(['shop', 'shop.Outer$'])}.T{next(self._numbers)}"

    def _primitive(self, depth):
        rng = self._rng
        return rng.choice(
            [
                ("null", lambda: None),
                ("boolean", lambda: rng.random() < 0.5),
                ("int", lambda: integer(rng, 32)),
                ("long", lambda: integer(rng, 64)),
                ("float", lambda: rng.choice(FLOATS)),
                ("double", lambda: rng.choice(DOUBLES)),
                ("string", lambda: rng.choice(TEXTS)),
                ("bytes", lambda: blob(rng)),
            ]
        )

    def _logical(self, depth):
        rng, scale = self._rng, self._rng.choice([0, 2, 20])

        def moment(unit):
            return EPOCH + timedelta(microseconds=rng.choice([0, 1772619300, rng.randint(-(10**12), 10**13)]) * unit)

        def decimal():
            return Decimal(f"{rng.choice([0, 1990, -5, rng.randint(-(10**27), 10**27)])}E-{scale}")

        kind, name, make = rng.choice(
            [
                ("int", "date", lambda: date.fromordinal(rng.randint(1, 3_000_000))),
                ("int", "time-millis", lambda: time(rng.randrange(24), 5, 6, rng.randrange(1000) * 1000)),
                ("long", "time-micros", lambda: moment(1).time()),
                ("long", "timestamp-millis", lambda: moment(1000)),
                ("long", "timestamp-micros", lambda: moment(1)),
                ("long", "local-timestamp-millis", lambda: moment(1000).replace(tzinfo=None)),
                ("string", "uuid", lambda: UUID(int=rng.getrandbits(128))),
                ("bytes", "decimal", decimal),
                ("fixed", "decimal", decimal),
            ]
        )
        more = {"precision": 28, "scale": scale} if name == "decimal" else {}
        more |= {"name": self._name(), "size": 16} if kind == "fixed" else {}
        return {"type": kind, "logicalType": name, **more}, make

    def _enum(self, depth):
        symbols = self._rng.sample(["A", "B", "NaN", "ab"], 2)
        return {"type": "enum", "name": self._name(), "symbols": symbols}, lambda: self._rng.choice(symbols)

    def _fixed(self, depth):
        return {"type": "fixed", "name": self._name(), "size": 2}, lambda: self._rng.choice([b"ab", b"\xff\0"])

    def _record(self, depth):
        fields = {name: self.any(depth) for name in self._rng.sample(KEYS[:4], self._rng.choice([0, 1, 1, 2, 3]))}
        listed = [{"name": name, "type": type_} for name, (type_, _) in fields.items()]
        type_ = {"type": "record", "name": self._name(), "fields": listed}
        return type_, lambda: {name: make() for name, (_, make) in fields.items()}

    def _array(self, depth):
        items, make = self.any(depth)
        return {"type": "array", "items": items}, lambda: some(self._rng, make)

    def _map(self, depth):
        values, make = self.any(depth)
        return {"type": "map", "values": values}, lambda: dict(
            some(self._rng, lambda: (self._rng.choice(KEYS), make()))
        )


def json_type(rng, definitions, depth=3):
    """Return a JSON schema and its maker of values. Targets of `$ref` are added to `definitions`."""
    long_numbers = [Decimal(each) for each in ("0.1", "1.50", "0.10000000000000001", "1234567890.123456789", "1E-400")]
    kind = rng.choice(["scalar"] * 3 + (["object", "object", "array", "anyOf", "$ref"] if depth else []))
    if kind == "scalar":
        return rng.choice(
            [
                ({"type": "string"}, lambda: rng.choice(TEXTS)),
                ({"type": ["boolean", "null"]}, lambda: rng.choice([True, False, None])),
                ({"type": "integer"}, lambda: integer(rng, 100)),
                ({"type": "number", "exclusiveMinimum": 0}, lambda: rng.choice(long_numbers)),
                ({"enum": [1, "1", [1]]}, lambda: rng.choice([1, "1", [1]])),
            ]
        )
    parts = {name: json_type(rng, definitions, depth - 1) for name in rng.sample(KEYS, rng.randint(1, 3))}
    first, make_first = next(iter(parts.values()))

    def make_any():
        _, make = rng.choice(list(parts.values()))
        return make()

    if kind == "array":
        return {"type": "array", "items": first}, lambda: some(rng, make_first)
    if kind == "anyOf":
        return {"anyOf": [each for each, _ in parts.values()]}, make_any
    if kind == "$ref":
        definitions[name := f"d{len(definitions)}"] = first
        return {"$ref": f"#/definitions/{name}"}, make_first
    schema = {"type": "object", "properties": {name: each for name, (each, _) in parts.items()}}
    return schema, lambda: {name: make() for name, (_, make) in parts.items() if rng.random() < 0.8}


_WELL_KNOWN = {
    any_pb2: ["Any"],
    duration_pb2: ["Duration"],
    field_mask_pb2: ["FieldMask"],
    struct_pb2: ["Struct", "Value"],
    timestamp_pb2: ["Timestamp"],
    wrappers_pb2: ["Int64Value", "FloatValue", "BytesValue"],
}
_SCALARS = "double float int32 int64 uint32 uint64 sint32 sint64 fixed32 sfixed64 bool string bytes"


def protobuf_classes(rng, package):
    """Return the classes of a random file's messages, which may contain each other."""
    syntax = rng.choice(["proto2", "proto3"])
    imports = [module.DESCRIPTOR for module in _WELL_KNOWN]
    file = FileDescriptorProto(name=f"{package}.proto", package=package, syntax=syntax)
    file.dependency.extend(each.name for each in imports)
    file.enum_type.add(name="E", value=[{"name": "A", "number": 0}, {"name": "B", "number": 5}])
    messages = {name: file.message_type.add(name=name) for name in ("First", "Second")}
    messages["Second.Inner"] = messages["Second"].nested_type.add(name="Inner")
    named = [f".{package}.{name}" for name in messages]
    named += [f".google.protobuf.{name}" for names in _WELL_KNOWN.values() for name in names]

    def any_type():
        if rng.random() < 0.4:
            return {"type": "TYPE_MESSAGE", "type_name": rng.choice(named)}
        name = rng.choice([*_SCALARS.split(), "enum"])
        return {"type": f"TYPE_{name.upper()}"} | ({"type_name": f".{package}.E"} if name == "enum" else {})

    for name, message in messages.items():
        message.oneof_decl.add(name="choice")
        for number in range(1, rng.randint(3, 9)):
            field = {"name": f"field_{'abcdefgh'[number - 1]}", "number": number, "label": "LABEL_OPTIONAL"}
            form = "oneof" if number <= 2 else rng.choice(["single", "single", "list", "map"])
            if form == "map":
                entry = message.nested_type.add(
                    name=f"Field{field['name'][-1].upper()}Entry", options={"map_entry": True}
                )
                key = rng.choice(["TYPE_STRING", "TYPE_BOOL", "TYPE_SINT64"])
                entry.field.add(name="key", number=1, label="LABEL_OPTIONAL", type=key)
                entry.field.add(name="value", number=2, label="LABEL_OPTIONAL", **any_type())
                field |= {"type": "TYPE_MESSAGE", "type_name": f".{package}.{name}.{entry.name}"}
            else:
                field |= any_type()
            field |= {"oneof": {"oneof_index": 0}, "single": {}}.get(form, {"label": "LABEL_REPEATED"})
            message.field.append(FieldDescriptorProto(**field))
    pool = descriptor_pool.DescriptorPool()
    for serialized in (*(each.serialized_pb for each in imports), file.SerializeToString()):
        pool.AddSerializedFile(serialized)
    return [message_factory.GetMessageClass(pool.FindMessageTypeByName(f"{package}.{name}")) for name in messages]


def fill_message(rng, message, depth=3):
    """Set random fields of an empty message, and return it."""
    message.SetInParent()
    name = message.DESCRIPTOR.name
    if name in ("Timestamp", "Duration"):
        message.seconds, message.nanos = rng.choice([0, 1772619300, 2**60]), rng.choice([0, 1, 5_000_000])
    elif name == "FieldMask":
        message.paths.extend(some(rng, lambda: rng.choice(["a_b.c", "aB", "", "a,b"])))
    elif name == "Any":
        message.type_url = "type.googleapis.com/" + rng.choice(["other.Type", "google.protobuf.Int64Value"])
        message.value = b"\x08\x07"
    elif name == "Value":
        message.MergeFrom(type(message)(**rng.choice([{"null_value": 0}, {"number_value": 0.1}, {"list_value": {}}])))
    elif name == "Struct":
        message.update({rng.choice([*KEYS, "@type", "fields"]): rng.choice([None, 1e300, "a", {"x": []}])})
    else:
        for field in message.DESCRIPTOR.fields:
            if depth and rng.random() < 0.7:
                _fill_field(rng, message, field, depth - 1)
    return message


def _fill_field(rng, message, field, depth):
    target, kind = getattr(message, field.name), field.message_type
    if not field.is_repeated:
        if kind is None:
            setattr(message, field.name, _scalar(rng, field))
        else:
            fill_message(rng, target, depth)
    elif kind is None:
        target.extend(some(rng, lambda: _scalar(rng, field)))
    elif not kind.GetOptions().map_entry:
        some(rng, lambda: fill_message(rng, target.add(), depth))
    else:
        for key in dict.fromkeys(some(rng, lambda: _scalar(rng, kind.fields[0]))):
            if kind.fields[1].message_type is None:
                target[key] = _scalar(rng, kind.fields[1])
            else:
                fill_message(rng, target[key], depth)


def _scalar(rng, field):
    name = FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if name[-2:] in ("32", "64"):
        return integer(rng, int(name[-2:]), signed=not name.startswith(("u", "f")))
    if name == "enum":
        return rng.choice([0, 5] if field.enum_type.is_closed else [0, 5, 7])
    return rng.choice(
        {"double": DOUBLES, "float": FLOATS, "bool": [True, False], "string": TEXTS}.get(name, [blob(rng)])
    )
