"""Reads a record in time and memory that are proportional to its size.

Each type of a schema gets a `_Reader` once, so that reading a value decides nothing that the schema has decided. The
avro library reads the logical types, and whatever is damaged, for which it has the messages.
"""

import time
from io import BytesIO
from typing import Any, Final

from avro.errors import InvalidAvroBinaryEncoding
from avro.io import BinaryDecoder

from ottla.common.schemas.avro.encoder import AvroEncoder
from ottla.common.schemas.avro.logical import logical_type, read_logical
from ottla.common.schemas.avro.scalars import Output, label
from ottla.common.schemas.avro.unions import RECORDS
from ottla.common.schemas.floats import DOUBLE, FLOAT, json_float, shortest_float
from ottla.common.schemas.limits import MAX_EXPANSION, MAX_VALUE_DEPTH
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.named import branch_record

_VALUES_PER_BYTE: Final = 4
_TRIALS_PER_BYTE: Final = 32
_ENTRIES_PER_PAUSE: Final = 10_000
_UNPACK_FLOAT: Final = FLOAT.unpack
_UNPACK_DOUBLE: Final = DOUBLE.unpack


class AvroDecoder:
    """Reads the values of one schema, so that `encoder` writes them back."""

    def __init__(self, root: Any, encoder: AvroEncoder, as_json: bool, names_records: bool = False) -> None:
        self.encoder = encoder
        self.as_json = as_json
        self.names_records = names_records
        self._root_type = root
        self._root: _Reader | None = None
        self._records: dict[str, _Reader] = {}

    def __reduce__(self) -> tuple[object, tuple[object, ...]]:
        """A compiled class is otherwise copied by calling it without arguments."""
        return AvroDecoder, (self._root_type, self.encoder, self.as_json, self.names_records)

    def decode(self, payload: bytes) -> Any:
        """Return the value that is all of `payload`. Raises `InvalidValue`."""
        if self._root is None:
            self._root = self.reader_of(self._root_type)
        source = _Input(payload)
        try:
            value = self._root.read_at(source, 0, None)
            if extra := len(payload) - source.position:
                raise Mismatch(f"{extra} of {len(payload)} bytes are left over after the value")
        except Mismatch as error:
            raise error.public() from None
        return value

    def reader_of(self, type_: Any) -> _Reader:
        kind = type_.type
        if kind in RECORDS:
            if type_.fullname not in self._records:
                self._records[type_.fullname] = _Record(type_, self)
            return self._records[type_.fullname]
        if kind == "union":
            return _Union(type_, self)
        if kind in ("array", "map"):
            return _Entries(self.reader_of(type_.items if kind == "array" else type_.values), is_map=kind == "map")
        name = logical_type(type_)
        plain = _scalar_reader(type_, self.as_json)
        return plain if name is None else _Logical(type_, name, plain, self.as_json)


class _Input:
    """A payload, how far it has been read, and how much more work it may cause."""

    def __init__(self, payload: bytes) -> None:
        self.payload = payload
        self.position = 0
        self.trials: Output | None = None
        self.trials_left = _TRIALS_PER_BYTE * (MAX_EXPANSION + len(payload))
        self._allowance = MAX_EXPANSION + _VALUES_PER_BYTE * len(payload)  # nulls and records take no bytes
        self._entries = 0

    def library(self) -> Any:
        """Return the library's decoder, at this position."""
        stream = BytesIO(self.payload)
        stream.seek(self.position)
        return BinaryDecoder(stream)

    def long(self) -> int:
        payload, position = self.payload, self.position
        end = min(len(payload), position + 9)
        bits = shift = 0
        while position < end:
            byte = payload[position]
            position += 1
            bits |= (byte & 0x7F) << shift
            if byte < 0x80:
                self.position = position
                return (bits >> 1) ^ -(bits & 1)
            shift += 7
        decoder = self.library()  # the number is cut off, or has the tenth byte that may overflow
        number: int = decoder.read_long()
        self.position = decoder.reader.tell()
        return number

    def take(self, size: int) -> bytes:
        start = self.position
        end = start + size
        if not start <= end <= len(self.payload):
            self.library().read(size)  # which raises
        self.position = end
        return self.payload[start:end]

    def choice(self, count: int, what: str) -> int:
        index = self.long()
        if not 0 <= index < count:
            raise Mismatch(f"there is no {what} {index}; the schema has {count}")
        return index

    def admit(self, values: int, depth: int) -> None:
        self._allowance -= values
        if self._allowance < 0:
            raise Mismatch("the data declares too many values for its size")
        if depth >= MAX_VALUE_DEPTH:
            raise Mismatch(f"the value is nested more than {MAX_VALUE_DEPTH} levels deep")

    def count_entry(self) -> None:
        """The console reads large records on a thread, and compiled loops never release the GIL."""
        self._entries += 1
        if self._entries % _ENTRIES_PER_PAUSE == 0:
            time.sleep(0)


class _Reader:
    """Reads the values of one type. This one reads the type "null"."""

    def read(self, source: _Input, depth: int) -> Any:
        return None

    def read_at(self, source: _Input, depth: int, step: str | int | None) -> Any:
        """Read the value that is at `step` in the enclosing one."""
        try:
            return self.read(source, depth)
        except Mismatch as error:
            raise error.inside(step) from None
        except UnicodeDecodeError:
            raise Mismatch("the string is not valid UTF-8").inside(step) from None
        except InvalidAvroBinaryEncoding as damage:
            raise Mismatch(f"the data is truncated or corrupt: {damage}").inside(step) from None


def _scalar_reader(type_: Any, as_json: bool) -> _Reader:
    kind = type_.type
    if kind in ("int", "long"):
        return _Integer(is_int=kind == "int")
    if kind in ("float", "double"):
        return _Floating(is_float=kind == "float", as_json=as_json)
    if kind in ("bytes", "fixed"):
        return _Bytes(type_.size if kind == "fixed" else None, as_json=as_json)
    if kind == "enum":
        return _Enum(list(type_.symbols))
    return _String() if kind == "string" else _Boolean() if kind == "boolean" else _Reader()


class _Boolean(_Reader):
    def read(self, source: _Input, depth: int) -> Any:
        byte = source.take(1)[0]
        if byte > 1:
            raise Mismatch(f"expected a boolean, got the byte {byte}")
        return byte == 1


class _Integer(_Reader):
    def __init__(self, *, is_int: bool) -> None:
        self._is_int = is_int

    def read(self, source: _Input, depth: int) -> Any:
        number = source.long()
        if self._is_int and not -(1 << 31) <= number < 1 << 31:
            raise Mismatch(f"{number} is out of range for an int")
        return number


class _Floating(_Reader):
    def __init__(self, *, is_float: bool, as_json: bool) -> None:
        self._is_float = is_float
        self._as_json = as_json

    def read(self, source: _Input, depth: int) -> Any:
        (number,) = _UNPACK_FLOAT(source.take(4)) if self._is_float else _UNPACK_DOUBLE(source.take(8))
        if not self._as_json:
            return number
        return json_float(shortest_float(number) if self._is_float else number)


class _String(_Reader):
    def read(self, source: _Input, depth: int) -> Any:
        return source.take(source.long()).decode()


class _Bytes(_Reader):
    """`size` is that of a fixed."""

    def __init__(self, size: int | None, *, as_json: bool) -> None:
        self._size = size
        self._as_json = as_json

    def read(self, source: _Input, depth: int) -> Any:
        data = source.take(source.long() if self._size is None else self._size)
        return data.decode("latin-1") if self._as_json else data


class _Enum(_Reader):
    def __init__(self, symbols: list[Any]) -> None:
        self._symbols = symbols

    def read(self, source: _Input, depth: int) -> Any:
        return self._symbols[source.choice(len(self._symbols), "enum symbol")]


class _Logical(_Reader):
    """`plain` reads a value that Python's types cannot hold."""

    def __init__(self, type_: Any, name: str, plain: _Reader, as_json: bool) -> None:
        self._type = type_
        self._name = name
        self._plain = plain
        self._as_json = as_json

    def read(self, source: _Input, depth: int) -> Any:
        decoder = source.library()
        value = read_logical(self._type, self._name, decoder, as_json=self._as_json)
        if value is None:
            return self._plain.read(source, depth)
        source.position = decoder.reader.tell()
        return value


class _Record(_Reader):
    """The readers of its fields are made at its first value, because a record may contain itself."""

    def __init__(self, type_: Any, decoder: AvroDecoder) -> None:
        self._type = type_
        self._decoder = decoder
        self._fields: list[tuple[str, _Reader]] | None = None

    def read(self, source: _Input, depth: int) -> Any:
        if self._fields is None:
            self._fields = [(field.name, self._decoder.reader_of(field.type)) for field in self._type.fields]
        source.admit(len(self._fields), depth)
        fields = {name: reader.read_at(source, depth + 1, name) for name, reader in self._fields}
        return branch_record(label(self._type), fields) if self._decoder.names_records else fields


class _Entries(_Reader):
    """Reads an array or a map. Both are blocks of entries, of which the last is empty."""

    def __init__(self, item: _Reader, *, is_map: bool) -> None:
        self._item = item
        self._is_map = is_map

    def read(self, source: _Input, depth: int) -> Any:
        items: list[Any] = []
        members: dict[str, Any] = {}
        source.admit(0, depth)
        while count := source.long():
            if count < 0:
                source.long()  # the block's size in bytes
            source.admit(abs(count), depth)
            for _ in range(abs(count)):
                source.count_entry()
                if self._is_map:
                    key = source.take(source.long()).decode()
                    members[key] = self._item.read_at(source, depth + 1, key)
                else:
                    items.append(self._item.read_at(source, depth + 1, len(items)))
        return members if self._is_map else items


class _Union(_Reader):
    def __init__(self, type_: Any, decoder: AvroDecoder) -> None:
        self._type = type_
        self._decoder = decoder
        self._branches: list[Any] = list(type_.schemas)
        self._readers = [decoder.reader_of(branch) for branch in self._branches]
        kinds = [branch.type for branch in self._branches]
        self._null_index = kinds.index("null") if "null" in kinds else -1
        others = [kind for kind in kinds if kind != "null"]
        self._is_unambiguous = len(others) == 1 and others[0] not in RECORDS and others[0] != "map"
        """Whether no value needs its branch's name. An object could be mistaken for such a name."""

    def read(self, source: _Input, depth: int) -> Any:
        index = source.choice(len(self._readers), "union branch")
        value = self._readers[index].read(source, depth)
        if index == self._null_index or self._is_unambiguous:
            return value
        return self._marked(source, self._branches[index], value)

    def _marked(self, source: _Input, branch: Any, value: Any) -> Any:
        """Name a value's branch where the plain value would not select it."""
        union = self._decoder.encoder.union(self._type)
        if not self._decoder.as_json:
            is_needed = branch.type in RECORDS and union.has_several_objects
            return branch_record(label(branch), value, options=union.record_names) if is_needed else value
        source.trials_left -= len(self._branches)
        if source.trials is None:
            source.trials = Output()
        try:
            is_plain = source.trials_left > 0 and union.selects(source.trials, value, branch)
        except InvalidValue, RecursionError:  # past a limit, a needless name does no harm
            is_plain = False
        return value if is_plain else {label(branch): value}
