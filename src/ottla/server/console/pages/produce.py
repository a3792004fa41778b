"""The form that produces one record."""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from starlette.responses import Response

from ottla.client.network.metadata import TopicInfo
from ottla.client.producer.producer import Producer
from ottla.client.registry.errors import RegistryError
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import InvalidSchema, InvalidValue
from ottla.common.schemas.wire import frame
from ottla.server.console.editing import ENCODINGS, parse_bytes
from ottla.server.console.forms import ANYWAY, Form, FormField, encode_fields, parse_pairs, run_form
from ottla.server.console.pages import selection
from ottla.server.console.pages.topics import check_not_mirror
from ottla.server.console.queries.writing import ChosenSchema, stored_schema, subject_schema
from ottla.server.console.resending import PRODUCER
from ottla.server.console.visit import Visit, parse_integer, url
from ottla.toolkit.manage.permissions import writing_to
from ottla.toolkit.manage.rules import check_written_by_hand
from ottla.toolkit.search.decoding import Decoder
from ottla.toolkit.search.parts import ENVELOPE, MESSAGE_PACK
from ottla.toolkit.search.sampling import Sample, sample_topic

RAW: Final = "raw"
MAX_EXAMPLES: Final = 50
_OTHER_PARTITIONER: Final = (
    "Leave empty to choose by key, with Java's hash. This topic has keys that were placed in another way or before it "
    "grew, so enter the key's partition if this record is to replace or delete an earlier one."
)
_MAY_MISS_KEY: Final = (
    " This topic has keys that were placed with another hash or before it grew, so this key's earlier records may be "
    "in another partition, where it does not replace or delete them."
)
_WRAPPERS: Final = {ENVELOPE: "in Connect's envelope", MESSAGE_PACK: "as MessagePack"}
PARTITION: Final = FormField("partition", "Partition", "number", hint="Leave empty to choose by key.")
TOMBSTONE: Final = FormField(
    "tombstone", "Send a tombstone instead", "checkbox", hint="In a compacted topic, this deletes the key."
)


@dataclass
class _Schemas:
    """What a key or value can be encoded with, by id and best first. `doubt` says why there may be another.

    `is_unknown` means that the registry failed. `stored_message` is the Protobuf message of the latest record.
    """

    by_id: dict[str, ChosenSchema] = field(default_factory=dict)
    doubt: str = ""
    is_unknown: bool = False
    stored_message: str | None = None

    @property
    def messages(self) -> dict[str, ChosenSchema]:
        """The best schema for each Protobuf message."""
        found: dict[str, ChosenSchema] = {}
        for schema in self.by_id.values():
            for name in schema.parsed.message_names():
                found.setdefault(name, replace(schema, message=name))
        return found

    @property
    def default_message(self) -> str:
        messages = self.messages
        return self.stored_message if self.stored_message in messages else next(iter(messages), "")


async def produce(visit: Visit) -> Response:
    with writing_to(visit.text("topic")):
        topic = await visit.admin.describe_topic(visit.text("topic"))
    await check_not_mirror(visit, topic)
    sample = await sample_topic(visit.admin, topic)
    schemas = {part: await _schemas_for(visit, topic, part, sample.with_schema.get(part)) for part in ("key", "value")}

    async def submit() -> Response:
        encoders = {part: partial(_encode, visit, part, schemas[part]) for part in schemas}
        encoded = encode_fields(visit, {**encoders, ANYWAY.name: partial(check_written_by_hand, topic.name)})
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
        PARTITION._replace(hint=_OTHER_PARTITIONER) if sample.has_other_partitioner else PARTITION,
    ]
    note = schemas["value"].doubt or schemas["key"].doubt or await _wrapper_note(sample)
    form = Form("Produce record", url(await visit.offers.page_of(topic.name)), fields, topic.name, note=note)
    return await run_form(visit, form, submit)


async def _wrapper_note(sample: Sample) -> str:
    """Wrapped records are displayed as plain JSON, which invites typing plain JSON."""
    for part in await Decoder().decode(sample.latest) if sample.latest else ():
        if wrapper := _WRAPPERS.get(part.format):
            return (
                f"This topic's latest record is stored {wrapper}, but this form stores only what you type. "
                "To keep the format, open a record and choose Resend or edit."
            )
    return ""


async def send(
    visit: Visit,
    topic: TopicInfo,
    key: bytes | None,
    value: bytes | None,
    headers: Headers,
    partition: int | None = None,
) -> Response:
    """Produce a record to the form's partition, or else to `partition` or that of its key. Continue at its topic."""
    text = visit.form.get("partition", "").strip()  # the path of a resent record has one too
    partition = parse_integer("partition", text, 0, len(topic.partitions) - 1) if text else partition
    next_page = url(await visit.offers.page_of(topic.name))  # first, so that its failure cannot hide a write
    async with Producer(visit.session.bootstrap, settings=PRODUCER, cluster=visit.admin.cluster.settings) as producer:
        with writing_to(topic.name):
            written = await producer.send_and_wait(topic.name, value, key=key, partition=partition, headers=headers)
    notice = f"Produced to partition {written.partition} at offset {written.offset}."
    is_hashed = key is not None and partition is None and len(topic.partitions) > 1
    if is_hashed and (await sample_topic(visit.admin, topic)).has_other_partitioner:
        notice += _MAY_MISS_KEY
    return visit.redirect(next_page, notice)


async def _schemas_for(visit: Visit, topic: TopicInfo, part: str, sample: Record | None) -> _Schemas:
    """Offer the subject's schema, and that of a stored record, since subjects may also be named after records."""
    if (registry := selection.registry_of(visit)) is None:
        doubt = "This topic's records seem to have a schema, but the console has no registry."
        return _Schemas(doubt="" if sample is None else doubt)
    latest = stored = None
    doubt = ""
    try:
        latest = await subject_schema(registry, topic.name, part)
        with suppress(InvalidValue):
            stored = sample and await stored_schema(registry, getattr(sample, part), sample.headers, part)
    except (RegistryError, InvalidSchema) as error:
        if latest is None:
            return _Schemas(doubt=f"This topic may have a schema, but it cannot be loaded: {error}", is_unknown=True)
        doubt = f"The {part} of this topic's latest record has another schema, which cannot be loaded: {error}"
    schemas = _Schemas(doubt=doubt, stored_message=stored.message if stored else None)
    messages = latest.parsed.message_names() if latest else []
    lacks_message = bool(messages) and schemas.stored_message not in (None, *messages)
    # A schema's id is part of a key's bytes, so with a newer id the same key would replace or delete nothing.
    has_older_keys = part == "key" and stored and latest and stored.id != latest.id
    for schema in (stored, latest) if lacks_message or has_older_keys else (latest, stored):
        if schema is not None and isinstance(schema.id, int):
            schemas.by_id.setdefault(str(schema.id), schema)
    if stored and not schemas.by_id:
        schemas.doubt = "This topic's records name their schema in a header. Use Resend or edit to write another."
    return schemas


def _inputs(text: FormField, schemas: _Schemas) -> list[FormField]:
    """Return the input for a key or value, after the choices of its schema and message if there are any."""
    choices = {name: schema.label for name, schema in schemas.by_id.items()} | {RAW: "None: store it raw"}
    choice = FormField(f"{text.name}_schema", f"{text.label} schema", value=next(iter(choices)), choices=choices)
    if not schemas.by_id:
        return [choice, text] if schemas.is_unknown else [text]
    text = text._replace(kind="textarea", hint=f"With a schema, write the {text.name} as JSON. {text.hint}")
    messages, default = schemas.messages, schemas.default_message
    if not messages:
        with suppress(InvalidValue):
            text = text._replace(example=schemas.by_id[choice.value].example())
        return [choice, text]
    hint = f"The topic's latest record has the message {default}."
    if default != schemas.stored_message:
        hint = "No recent record shows which message this topic holds, so check this choice." * (len(messages) > 1)
    message = FormField(f"{text.name}_message", f"{text.label} message", "text", default, hint, list(messages))
    examples = {name: messages[name].example() for name in [default, *messages][:MAX_EXAMPLES]}
    return [choice, message, text._replace(example=examples[default], examples=examples)]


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
    if messages := schema.parsed.message_names():
        usual = schemas.stored_message if schemas.stored_message in messages else messages[0]
        schema = replace(schema, message=visit.text(f"{part}_message") or usual)
    return frame(int(schema.id), schema.payload(text))
