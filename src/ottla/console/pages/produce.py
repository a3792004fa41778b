"""The form that produces one record."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from starlette.responses import Response

from ottla.client.metadata import TopicInfo
from ottla.client.producer.producer import Producer
from ottla.client.registry.errors import RegistryError
from ottla.console.editing import ENCODINGS, parse_bytes
from ottla.console.forms import Form, FormField, encode_fields, parse_pairs, run_form
from ottla.console.pages import selection
from ottla.console.pages.topics import check_not_mirror
from ottla.console.problems import Rejected
from ottla.console.queries.browsing import Search, browse
from ottla.console.queries.decoding import may_name_schema
from ottla.console.queries.fetching import log_ranges
from ottla.console.queries.writing import ChosenSchema, stored_schema, subject_schema
from ottla.console.resending import PRODUCER
from ottla.console.visit import Visit, parse_integer, url
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.records.record import Headers, Record
from ottla.schemas.model import InvalidSchema, InvalidValue
from ottla.schemas.wire import frame

RAW: Final = "raw"
PARTITION: Final = FormField("partition", "Partition", "number", hint="Leave empty to choose by key.")
TOMBSTONE: Final = FormField(
    "tombstone", "Send a tombstone instead", "checkbox", hint="In a compacted topic, this deletes the key."
)


@dataclass
class _Schemas:
    """What a key or value can be encoded with, by id and best first. `doubt` says why there may be another.

    `is_unknown` means that the registry failed.
    """

    by_id: dict[str, ChosenSchema] = field(default_factory=dict)
    doubt: str = ""
    is_unknown: bool = False


async def produce(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    await check_not_mirror(visit, topic)
    sample = await _sample(visit, topic)
    schemas = {part: await _schemas_for(visit, topic, part, sample) for part in ("key", "value")}

    async def submit() -> Response:
        encoded = encode_fields({part: partial(_encode, visit, part, schemas[part]) for part in schemas})
        headers = tuple((name, text.encode()) for name, text in parse_pairs("Headers", visit.text("headers")))
        return await send(visit, topic, encoded["key"], encoded["value"], headers)

    fields = [
        *_inputs(FormField("key", "Key", hint="Leave empty for no key."), schemas["key"]),
        *_inputs(FormField("value", "Value", "textarea"), schemas["value"]),
        TOMBSTONE,
        FormField(
            "encoding", "Encoding", choices=ENCODINGS, hint="How a key or value without a schema is written above."
        ),
        FormField("headers", "Headers", "textarea", hint="One NAME=VALUE per line."),
        PARTITION,
    ]
    form = Form("Produce record", url(f"/topics/{topic.name}"), fields, topic.name, note=schemas["value"].doubt)
    return await run_form(visit, form, submit)


async def send(visit: Visit, topic: TopicInfo, key: bytes | None, value: bytes | None, headers: Headers) -> Response:
    """Produce a record to the form's partition, and continue at its topic."""
    text = visit.form.get("partition", "").strip()  # the path of a resent record has one too
    partition = parse_integer("partition", text, 0, len(topic.partitions) - 1) if text else None
    async with Producer(visit.session.bootstrap, settings=PRODUCER, cluster=visit.admin.cluster.settings) as producer:
        written = await producer.send_and_wait(topic.name, value, key=key, partition=partition, headers=headers)
    notice = f"Produced to partition {written.partition} at offset {written.offset}."
    return visit.redirect(url(f"/topics/{topic.name}"), notice)


async def _sample(visit: Visit, topic: TopicInfo) -> Record | None:
    """Return a recent record, if the visitor may read one."""
    with suppress(KafkaError, Rejected):
        logs = await log_ranges(visit.admin, selection.available(topic), IsolationLevel.READ_UNCOMMITTED)
        filled = dict([(key, log) for key, log in logs.items() if log][:1])
        for row in (await browse(visit.admin.cluster, filled, Search(1, seconds=0))).rows:
            run = await selection.read_one(visit, TopicPartition(topic.name, row.partition), row.offset)
            return None if run is None else run.records[0]
    return None


async def _schemas_for(visit: Visit, topic: TopicInfo, part: str, sample: Record | None) -> _Schemas:
    """Offer the subject's schema, and that of a stored record, since subjects may also be named after records."""
    data: bytes | None = getattr(sample, part, None)
    headers = () if sample is None else sample.headers
    if (registry := selection.registry_of(visit)) is None:
        if may_name_schema(data, headers, is_key=part == "key"):
            return _Schemas(doubt="This topic's records seem to have a schema, but the console has no registry.")
        return _Schemas()
    try:
        found = [await subject_schema(registry, topic.name, part)]
        with suppress(InvalidValue):
            found.append(None if data is None else await stored_schema(registry, data, headers, part))
    except (RegistryError, InvalidSchema) as error:
        return _Schemas(doubt=f"This topic may have a schema, but it cannot be loaded: {error}", is_unknown=True)
    schemas = _Schemas()
    for schema in found:
        if schema is not None and isinstance(schema.id, int):
            schemas.by_id.setdefault(str(schema.id), schema)
    return schemas


def _inputs(text: FormField, schemas: _Schemas) -> list[FormField]:
    """Return the input for a key or value, after the choice of its schema if there is one."""
    choices = {name: schema.label for name, schema in schemas.by_id.items()} | {RAW: "None: store it raw"}
    choice = FormField(f"{text.name}_schema", f"{text.label} schema", value=next(iter(choices)), choices=choices)
    if not schemas.by_id:
        return [choice, text] if schemas.is_unknown else [text]
    with suppress(InvalidValue):
        text = text._replace(example=schemas.by_id[choice.value].example())
    return [choice, text._replace(kind="textarea", hint=f"With a schema, write the {text.name} as JSON. {text.hint}")]


def _encode(visit: Visit, part: str, schemas: _Schemas) -> bytes | None:
    text, encoding = visit.text(part), visit.text("encoding")
    is_null = not text if part == "key" else visit.text("tombstone")
    if is_null:
        return None
    choice = visit.text(f"{part}_schema") or (next(iter(schemas.by_id), RAW) if encoding == "text" else RAW)
    if choice == RAW and schemas.is_unknown and encoding == "text" and not visit.text(f"{part}_schema"):
        raise ValueError(f"Choose whether to store the {part} raw, since its schema cannot be loaded.")
    if choice == RAW:
        return parse_bytes(text, encoding)
    schema = schemas.by_id[choice]
    return frame(int(schema.id), schema.payload(text))
