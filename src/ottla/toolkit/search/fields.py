"""Select fields of a record by paths such as `customer.name`, `key.id` or `headers.trace-id`."""

import json
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal, InvalidOperation
from functools import cached_property
from typing import Any, Final

from ottla.common.records.record import Headers
from ottla.toolkit.search.decoding import may_name_schema
from ottla.toolkit.search.errors import TOO_DEEP, SearchError, Unexaminable
from ottla.toolkit.search.parts import ENVELOPE, MAX_PARSED_VALUES, Part, as_integer, as_text, check_values

MAX_COLUMNS: Final = 12
MAX_OFFERED_NAME: Final = 200
MAX_SECONDS: Final = 10.0
"""For the conditions on one record, which must fit in the time of one request."""
QUOTED: Final = r'"(?>[^"\\]|\\.)*+"'
NOT_DECODED: Final = "it seems to have a schema, and no registry was given to decode it"
_STEP: Final = re.compile(rf'\[(\d{{1,9}})\]|\.({QUOTED})|\.([^."\[\]]+)')
_COLUMN: Final = re.compile(rf"(?>{QUOTED}|[^,])++")
_PARTS: Final = ("key", "value", "headers")
_JSON: Final = json.JSONDecoder(parse_float=Decimal, parse_int=Decimal, parse_constant=str)  # nothing is rounded


@dataclass
class Fields:
    """A record as it is displayed. Its JSON is parsed only if a path needs it.

    With `is_bounded`, as in a server, the number of its values and the time for its conditions are limited.
    """

    key: Part
    value: Part
    headers: Headers
    is_bounded: bool = True

    def __post_init__(self) -> None:
        self._parsed: dict[bytes | None, list[Any] | str] = {}  # a string says why it could not be parsed
        self._selected: dict[str, list[object]] = {}
        self._deadline = 0.0

    def parse(self, data: bytes | None) -> list[Any]:
        """Return the JSON value or else the text of `data`, or nothing if it is binary. Raises `Unexaminable`."""
        if (parsed := self._parsed.get(data)) is None:
            try:
                parsed = _parse(data, self.is_bounded)
            except Unexaminable as error:
                parsed = str(error)
            self._parsed[data] = parsed
        if isinstance(parsed, str):
            raise Unexaminable(parsed)
        return parsed

    def select(self, path: FieldPath) -> list[object]:
        """Like `path.select`, for conditions, of which many may name the same field. Raises `Unexaminable`."""
        if self.is_bounded:
            now = time.monotonic()
            self._deadline = self._deadline or now + MAX_SECONDS
            if now > self._deadline:
                raise Unexaminable(f"its conditions take more than {MAX_SECONDS:g} s; use ottla consume")
        if (found := self._selected.get(path.text)) is None:
            found = self._selected[path.text] = path.select(self)
        return found

    @cached_property
    def unconverted(self) -> Fields | None:
        """The record with Connect's decimals and dates as they were written, if it has any."""
        if self.key.unconverted is None and self.value.unconverted is None:
            return None
        key, value = (
            replace(part, data=part.unconverted or part.data, unconverted=None) for part in (self.key, self.value)
        )
        return replace(self, key=key, value=value)


def _parse(data: bytes | None, is_bounded: bool) -> list[Any]:
    if data is None:
        return [None]
    try:
        document = data.decode().removeprefix("\ufeff")
        if is_bounded:
            check_values(document, MAX_PARSED_VALUES)
        return [_JSON.decode(document)]
    except RecursionError:
        raise Unexaminable(TOO_DEEP) from None
    except InvalidOperation:
        raise Unexaminable("it has a number whose exponent is too large") from None
    except ValueError:
        text = as_text(data, len(data))
        return [] if text is None else [text]


class FieldPath:
    """A field of the value, or one that starts with `key`, `value` or `headers`."""

    def __init__(self, text: str, label: str) -> None:
        """Raises `SearchError`, whose message starts with `label`."""
        self.text = text
        rest = re.sub(r"^\$?(?=[.\[])", "value", text)
        steps = list(_STEP.finditer(f".{rest}"))
        if "".join(step[0] for step in steps) != f".{rest}":
            raise SearchError(f'{label}: expected names such as order.items[0]."unit.price", got {text[:80]!r}')
        path = [
            int(index) if index else name or unquote(quoted, label)
            for index, quoted, name in map(re.Match.groups, steps)
        ]
        self._part, self._steps = (steps[0][3], path[1:]) if steps[0][3] in _PARTS else ("value", path)

    def select(self, record: Fields, *, flatten: bool = True) -> list[object]:
        """Return what the path leads to. With `flatten`, an array at its end stands for its elements.

        Raises `Unexaminable`.
        """
        steps = self._steps
        if self._part == "headers":  # names such as `trace.id` need no quotes
            wanted = ".".join(map(str, steps))
            roots = [root for name, data in record.headers if name == wanted for root in record.parse(data) or [data]]
            return _select(roots, (), flatten)
        part = record.key if self._part == "key" else record.value
        roots = record.parse(part.data) or ([part.data] if flatten else [])  # conditions take binary as in a header
        found = _select(roots, steps, flatten)
        if not found and part.format == ENVELOPE and steps[:1] == ["payload"]:
            return _select(roots, steps[1:], flatten)
        if not found and part.format == ENVELOPE and steps[:1] == ["schema"]:
            return _select(record.parse(part.stored), steps, flatten)
        return found

    def obstacle(self, record: Fields) -> str:
        """Return why the record may hold more than `select` returns, if it may."""
        if self._part == "headers":
            return ""
        is_key = self._part == "key"
        part = record.key if is_key else record.value
        is_number = is_key and not self._steps and as_integer(part.data) is not None
        # A small binary integer starts with a zero byte, as a schema id does. Such a key is no undecoded record.
        if is_number and (part.is_mismatch or not part.problem):
            return ""
        if part.problem or not (self._steps or is_key) or record.parse(part.data):
            return part.problem
        return NOT_DECODED if may_name_schema(part.data, record.headers, is_key=is_key) else ""

    def cell(self, record: Fields) -> str | bytes | None:
        """Return the field as a column shows it, the bytes of a binary header, or None if the record lacks it.

        Raises `Unexaminable`.
        """
        found = self.select(record, flatten=False)
        if not found and record.unconverted is not None:
            found = self.select(record.unconverted, flatten=False)
        if not found and (obstacle := self.obstacle(record)):
            raise Unexaminable(obstacle)
        if len(found) == 1:
            return found[0] if isinstance(found[0], bytes) else spelled(found[0])
        return spelled(found) if found else None


def parse_columns(text: str) -> list[FieldPath]:
    """Parse paths that commas separate. Raises `SearchError`."""
    names = [name.strip() for name in _COLUMN.findall(text) if name.strip()]
    if len(names) > MAX_COLUMNS:
        raise SearchError(f"Columns: expected at most {MAX_COLUMNS}, got {len(names)}")
    return [FieldPath(name, "Columns") for name in names]


def field_names(record: Fields) -> Iterator[str]:
    """Yield the paths of the value's fields that are not objects, and those of the headers. Long ones are left out."""
    headers = dict.fromkeys(name for name, _ in record.headers)
    with suppress(Unexaminable):
        for root in record.parse(record.value.data):
            yield from _paths_below("", root)
    yield from _paths_below("headers", headers)


def _paths_below(parent: str, node: object) -> Iterator[str]:
    """Each path repeats its parent, so they are made one at a time, and not at all below a parent that is too long."""
    for name, item in node.items() if isinstance(node, dict) else ():
        path = f"{parent}{'.' * bool(parent)}{_as_step(name, parent)}"
        if len(path) <= MAX_OFFERED_NAME:
            yield from _paths_below(path, item) if isinstance(item, dict) else [path]


def _as_step(name: str, parent: str) -> str:
    is_plain = re.fullmatch(r"\w[\w-]*", name) and (parent or name not in _PARTS)
    return name if is_plain else json.dumps(name, ensure_ascii=False)


def unquote(text: str, label: str) -> str:
    """Parse a JSON string. Raises `SearchError`."""
    try:
        return str(json.loads(text))
    except ValueError:
        raise SearchError(f"{label}: {text[:80]} is not a valid JSON string") from None


def spelled(field: object) -> str:
    """Return a string as it is, bytes in hex, and anything else as JSON. Raises `Unexaminable`."""
    if isinstance(field, bytes):
        return field.hex(" ")
    try:
        return field if isinstance(field, str) else _as_json(field)
    except RecursionError:
        raise Unexaminable(TOO_DEEP) from None


def _as_json(field: object) -> str:
    if isinstance(field, dict):
        return "{" + ", ".join([f"{_as_json(name)}: {_as_json(item)}" for name, item in field.items()]) + "}"
    if isinstance(field, list):
        return "[" + ", ".join([_as_json(item) for item in field]) + "]"
    return str(field) if isinstance(field, Decimal) else json.dumps(field, ensure_ascii=False, default=spelled)


def _select(roots: Sequence[object], path: Sequence[str | int], flatten: bool) -> list[object]:
    """Return the fields at `path`, in their order. On the way, an array without an index stands for its elements."""
    found = []
    pending = [(root, 0) for root in reversed(roots)]
    while pending:
        node, depth = pending.pop()
        step = path[depth] if depth < len(path) else None
        if isinstance(node, list) and isinstance(step, int):
            pending += [(item, depth + 1) for item in node[step : step + 1]]
        elif isinstance(node, list) and (step is not None or (node and flatten)):
            pending += [(item, depth) for item in reversed(node)]
        elif step is None:
            found.append(node)
        elif isinstance(node, dict):
            is_last = depth + 1 == len(path)
            if step in node and (is_last or isinstance(node[step], dict | list)):
                pending.append((node[step], depth + 1))
            elif not is_last:
                pending += _dotted_members(node, path, depth)
    return found


def _dotted_members(node: dict[str, object], path: Sequence[str | int], depth: int) -> list[tuple[object, int]]:
    """Return the members whose one name spells several steps, as Zeek's `id.resp_p`, and the depth after them."""
    prefix = f"{path[depth]}."
    members = []
    for name, item in node.items():
        if name.startswith(prefix):
            steps = name.split(".")
            if steps == list(path[depth : depth + len(steps)]):
                members.append((item, depth + len(steps)))
    return members
