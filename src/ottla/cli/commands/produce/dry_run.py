"""`ottla produce --dry-run`: check the input, and show what would be sent."""

import json
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from ottla.cli.common.output import DONE, count_text, print_json, print_line, say
from ottla.common.inputs.json_lines import json_field
from ottla.common.inputs.wording import shortened
from ottla.toolkit.loading.input_record import InputRecord, InputRun
from ottla.toolkit.loading.sending import TopicSender
from ottla.toolkit.loading.values import Conversion

_SHOWN_CHARACTERS: Final = 1000


async def dry_run(
    sender: TopicSender, topic: str, chunks: AsyncIterator[Iterable[InputRun]], conversion: Conversion, *, as_json: bool
) -> int:
    """Return the exit code. Raises `Refused` or `KafkaError` for the first problem that a real run would meet."""
    ends = _Ends()
    if problem := await sender.check_all(ends.watch(runs) async for runs in chunks):
        raise problem
    first, last = [None if record is None else _readable(record, conversion) for record in (ends.first, ends.last)]
    fields = [] if first is None else _field_names(first.get("value"))
    if as_json:
        print_json({"topic": topic, "records": ends.count, "fields": fields, "first": first, "last": last})
    else:
        print_line(f"{count_text(ends.count, 'record')} would be sent to {topic}")
        if fields:
            print_line(f"fields: {', '.join(fields)}")
        for place, record in (("first", first), ("last", last)):
            for part, text in (record or {}).items():
                if part != "key" or text is not None:
                    shown = "null" if text is None else shortened(text, _SHOWN_CHARACTERS)
                    print_line(f"{place} {part}: {shown}")
    say("nothing was sent; omit --dry-run to send")
    return DONE


class _Ends:
    """The number of the records that have passed, and the first and the last one."""

    def __init__(self) -> None:
        self.count = 0
        self.first: InputRecord | None = None
        self._last_run: InputRun | None = None

    @property
    def last(self) -> InputRecord | None:
        run = self._last_run
        return None if run is None else next(islice(run, len(run) - 1, None))

    def watch(self, runs: Iterable[InputRun]) -> Iterator[InputRun]:
        for run in filter(len, runs):
            self.count += len(run)
            self.first = self.first or next(iter(run))
            self._last_run = run
            yield run


def _readable(record: InputRecord, conversion: Conversion) -> dict[str, Any]:
    """Return the key and the value as text. What a schema of the options has encoded is decoded again."""
    parts = {"key": (record.key, conversion.key_encoder), "value": (record.value, conversion.value_encoder)}
    readable: dict[str, Any] = {}
    for name, (data, encoder) in parts.items():
        decoded = None if data is None or encoder is None else encoder.as_json(data)
        readable |= json_field(name, data) if decoded is None else {name: decoded}
    return readable


def _field_names(value: str | None) -> list[str]:
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(value or ""), dict):
            return list(document)
    return []
