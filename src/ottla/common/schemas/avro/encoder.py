"""Encodes Avro values. Each type is turned into a function once, so that a record costs no look-ups in its schema."""

from collections.abc import Mapping
from typing import Any, Final

from avro.schema import make_avsc_object

from ottla.common.inputs.doubts import Doubts, is_in_command
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.avro.logical import TRUNCATED
from ottla.common.schemas.avro.scalars import Output, ValueForm, Writer, expected, scalar_writer, write_long
from ottla.common.schemas.avro.unions import RECORDS, Union
from ottla.common.schemas.json_text import shown
from ottla.common.schemas.limits import MAX_EXPANSION, MAX_VALUE_BYTES, MAX_VALUE_DEPTH
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.named import ModelRecord

_STRING: Final = make_avsc_object("string")
_DEFAULT_CREDIT: Final = 8  # a large value may omit many fields with small defaults
_TOO_DEEP: Final = f"the value is nested more than {MAX_VALUE_DEPTH} levels deep"


class AvroEncoder:
    """The writers of one schema's types, for values in one form. Threads may share it."""

    def __init__(self, form: ValueForm) -> None:
        self._form = form
        self._defaults: AvroEncoder = self if form is ValueForm.DEFAULT else AvroEncoder(ValueForm.DEFAULT)
        self._writers: dict[int, Writer] = {}
        self._unions: dict[int, Union] = {}
        self._doubts = Doubts()

    def encode(self, type_: Any, value: Any) -> bytes:
        """Return the encoding of `value`. Raises `InvalidValue`.

        If a part may mean something else than what is stored, a command's user decides, and a program is refused.
        But a program's time may have more decimals than its field, as every `datetime.now()` has.
        """
        out = Output()
        try:
            self.writer(type_)(out, value, 0)
        except Mismatch as error:
            raise error.public() from None
        except RecursionError:
            raise InvalidValue("the value is nested too deeply for this schema's unions") from None
        for kind, problem in out.doubts.items() if out.doubts else ():
            if is_in_command():
                self._doubts.report(problem, kind)
            elif kind != TRUNCATED:
                raise InvalidValue(problem)
        return bytes(out)

    def writer(self, type_: Any) -> Writer:
        write = self._writers.get(id(type_))
        if write is None:
            write = self._make(type_)
            if self._form is ValueForm.DEFAULT:
                write = _metered(write, 1 + len(type_.schemas) // 8 if type_.type == "union" else 1)
            self._writers[id(type_)] = write
        return write

    def union(self, type_: Any) -> Union:
        return self._unions.get(id(type_)) or self._unions.setdefault(id(type_), Union(type_, self._form, self.writer))

    def _make(self, type_: Any) -> Writer:
        if type_.type == "union":
            return self.union(type_).write
        if type_.type in RECORDS:
            return self._record(type_)
        if type_.type == "array":
            return self._array(type_)
        return self._map(type_) if type_.type == "map" else scalar_writer(type_, self._form)

    def _record(self, record: Any) -> Writer:
        names = frozenset(field.name for field in record.fields)
        is_closed = self._form is not ValueForm.DEFAULT
        plan: list[tuple[str, Writer, Any]] | None = None  # made on first use, since a record may contain itself

        def write(out: Output, value: Any, depth: int) -> None:
            nonlocal plan
            if type(value) is not dict:
                if not isinstance(value, Mapping):
                    raise expected(record, value)
                if isinstance(value, ModelRecord):
                    value.check_type(record.fullname)
            if depth >= MAX_VALUE_DEPTH:
                raise InvalidValue(_TOO_DEEP)
            if is_closed and not names.issuperset(value):
                unknown = min(map(shown, value.keys() - names))
                raise Mismatch(f"the record {shortened(record.name)} has no field {unknown}")
            if plan is None:
                plan = [(field.name, self.writer(field.type), field) for field in record.fields]
            depth += 1
            for name, write_field, field in plan:
                try:
                    if name in value:
                        write_field(out, value[name], depth)
                    else:
                        self.write_omitted(out, field, depth)
                except Mismatch as error:
                    raise error.inside(name) from None

        return write

    def write_omitted(self, out: Output, field: Any, depth: int) -> None:
        """Write a field that a record leaves out."""
        type_ = field.type
        if field.has_default:
            if self._form is not ValueForm.DEFAULT:
                out.allowance += _DEFAULT_CREDIT
            self._defaults.writer(type_)(out, field.default, depth)
        elif type_.type == "union" and any(branch.type == "null" for branch in type_.schemas):
            self.writer(type_)(out, None, depth)
        else:
            raise Mismatch("the field is missing and has no default")

    def _array(self, array: Any) -> Writer:
        write_item = self.writer(array.items)

        def write(out: Output, value: Any, depth: int) -> None:
            if not isinstance(value, list | tuple):
                raise expected(array, value)
            if depth >= MAX_VALUE_DEPTH:
                raise InvalidValue(_TOO_DEEP)
            if value:
                write_long(out, len(value))
            for index, item in enumerate(value):
                try:
                    write_item(out, item, depth + 1)
                except Mismatch as error:
                    raise error.inside(index) from None
            out.append(0)

        return write

    def _map(self, map_: Any) -> Writer:
        write_key, write_item = self.writer(_STRING), self.writer(map_.values)

        def write(out: Output, value: Any, depth: int) -> None:
            if type(value) is not dict and not isinstance(value, Mapping):
                raise expected(map_, value)
            if depth >= MAX_VALUE_DEPTH:
                raise InvalidValue(_TOO_DEEP)
            if value:
                write_long(out, len(value))
            for key, item in value.items():
                if not isinstance(key, str):
                    raise Mismatch(f"a map's keys must be strings, got {shown(key)}")
                try:
                    write_key(out, key, depth)
                    write_item(out, item, depth + 1)
                except Mismatch as error:
                    raise error.inside(key) from None
            out.append(0)

        return write


def _metered(write: Writer, cost: int) -> Writer:
    """A default can use the defaults of other fields, and so grow exponentially."""

    def metered(out: Output, value: Any, depth: int) -> None:
        out.allowance -= cost
        if out.allowance < 0 or len(out) > MAX_VALUE_BYTES:
            raise InvalidValue(f"defaults expand to more than {MAX_EXPANSION} values or {MAX_VALUE_BYTES} bytes")
        write(out, value, depth)

    return metered
