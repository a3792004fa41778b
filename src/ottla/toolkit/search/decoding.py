"""Turn keys and values into JSON: those of internal topics, in a schema registry's format, or in a known wrapper.

Schemas are looked up only in the registry's default context.
"""

import asyncio
import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

from ottla.client.registry.client import RegistryClient
from ottla.client.registry.decoder import Decoded, RecordDecoder, Undecoded, json_text, named_schema
from ottla.client.registry.errors import RegistryError
from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from ottla.common.protocol.internal.framing import RawCoordinatorRecord, decode_versioned
from ottla.common.protocol.internal.group_records import GroupMetadataValue
from ottla.common.protocol.internal.readable import COORDINATOR_TOPICS, CoordinatorDecoder, to_plain, type_name
from ottla.common.protocol.primitives import DecodeError
from ottla.common.protocol.schema import Message
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import InvalidValue
from ottla.errors import UnsupportedVersion
from ottla.toolkit.search.connect_types import readable_payload
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.parts import ENVELOPE, INTERNAL, MESSAGE_PACK, Part, schema_format
from ottla.toolkit.search.wrappers import message_pack_as_json, split_envelope

THREAD_BYTES: Final = 32 * 1024
"""Larger keys and values are decoded in a thread, so that other requests are served meanwhile."""
MAX_DECODED_BYTES: Final = 4 * 1024 * 1024
MAX_JSON_CHARACTERS: Final = 32 * 1024 * 1024
MAX_FAILED_IDS: Final = 25
"""Binary data may start like a schema id, and each such id costs a request to the registry."""
_TOO_LONG: Final = f"its JSON is larger than {MAX_JSON_CHARACTERS >> 20} MiB; use ottla consume"


class Decoder:
    """Decodes what needs no schema. Subclasses decode more. `is_bounded` limits the memory for a record.

    Attributes:
        outage: Why the registry could not be used, if records stay raw for that reason.
    """

    outage = ""

    def __init__(self, *, is_bounded: bool = True) -> None:
        self._is_bounded = is_bounded

    async def decode(self, record: Record) -> tuple[Part, Part]:
        """Return the key and the value. What cannot be decoded stays raw and carries the reason."""
        return await self._part(record.key, record.headers, True), await self._part(record.value, record.headers, False)

    async def _part(self, data: bytes | None, headers: Headers, is_key: bool) -> Part:
        if not data:
            return Part(data)
        return await asyncio.to_thread(self._unwrap, data) if len(data) > THREAD_BYTES else self._unwrap(data)

    def _unwrap(self, data: bytes) -> Part:
        try:
            if (envelope := split_envelope(data, is_bounded=self._is_bounded)) is not None:
                return self._payload(data, *envelope)
            if (text := message_pack_as_json(data, is_bounded=self._is_bounded)) is not None:
                return Part(text, data, format=MESSAGE_PACK)
        except Unexaminable as error:
            return Part(data, problem=str(error))
        return Part(data)

    def _payload(self, data: bytes, schema: str, payload: str) -> Part:
        part = Part(payload.encode(), data, format=ENVELOPE)
        try:
            if readable := readable_payload(schema, payload, is_bounded=self._is_bounded):
                part.data, part.unconverted = readable, part.data
        except Unexaminable as error:
            part.problem = f"its decimals and dates are shown as stored, because {error}"
        return part


def decoder_for(topic: str, registry: RegistryClient | None, *, is_bounded: bool = True) -> Decoder:
    """Return the decoder for one request. One with a registry is always bounded."""
    if topic in COORDINATOR_TOPICS:
        return _InternalDecoder(COORDINATOR_TOPICS[topic])
    return Decoder(is_bounded=is_bounded) if registry is None else _RegistryDecoder(registry)


def may_name_schema(data: bytes | None, headers: Headers, *, is_key: bool) -> bool:
    """Return whether a key or value looks as if a registry's serializer wrote it."""
    return schema_id_of(data, headers, is_key) is not None


async def has_value_schema(registry: RegistryClient, topic: str, seconds: float) -> bool:
    """Return whether the topic's values have a subject. It only serves a warning, so any failure means no."""
    with suppress(RegistryError, TimeoutError):
        async with asyncio.timeout(seconds):
            return bool(await registry.versions(f"{topic}-value"))
    return False


def lacks_schema(record: Record) -> bool:
    """Return whether the record has a value that names no schema."""
    return record.value is not None and not may_name_schema(record.value, record.headers, is_key=False)


def schema_id_of(data: bytes | None, headers: Headers, is_key: bool) -> int | str | None:
    """Return the id or GUID, or "" if the header that holds it is malformed."""
    try:
        named = None if data is None else named_schema(data, headers, is_key)
    except InvalidValue:
        return ""
    return None if named is None else named[0]


class _RegistryDecoder(Decoder):
    def __init__(self, registry: RegistryClient) -> None:
        super().__init__()
        self._decoder = BoundedDecoder(registry)
        self._tried: set[int | str] = set()
        self._failed = 0

    async def _part(self, data: bytes | None, headers: Headers, is_key: bool) -> Part:
        if data is None or (schema_id := schema_id_of(data, headers, is_key)) is None:
            return await super()._part(data, headers, is_key)
        if len(data) > MAX_DECODED_BYTES:
            return Part(data, None, schema_id, f"it is larger than {MAX_DECODED_BYTES >> 20} MiB; use ottla consume")
        is_new = schema_id not in self._tried
        if is_new and self._failed >= MAX_FAILED_IDS:
            return Part(data, problem=f"schema {schema_id} was not looked up, after {MAX_FAILED_IDS} others failed")
        self._tried.add(schema_id)
        if len(data) > THREAD_BYTES:
            part = await asyncio.to_thread(lambda: asyncio.run(self._decode(data, headers, is_key)))
        else:
            part = await self._decode(data, headers, is_key)
        self._failed += is_new and part.encoded is None
        return part

    async def _decode(self, data: bytes, headers: Headers, is_key: bool) -> Part:
        result = await self._decoder.decode(data, headers, is_key=is_key)
        if isinstance(result, Decoded):
            text = json_text(result, data, headers, is_key=is_key, space=" ")
            return Part(text, data, result.schema_id, format=schema_format(result.schema_type))
        self.outage = self._decoder.outage or ""
        is_mismatch = not self.outage and result.reason != _TOO_LONG
        return Part(data, None, result.schema_id, result.reason, is_mismatch=is_mismatch)


class BoundedDecoder(RecordDecoder):
    """Leaves a key or value undecoded if its JSON would be huge, which a small record with long names can cause."""

    async def _read(self, data: bytes | None, headers: Iterable[tuple[str, bytes | None]], is_key: bool) -> Any:
        found = await super()._read(data, headers, is_key)
        if isinstance(found, Undecoded) or not _is_longer(found.decoded.value, MAX_JSON_CHARACTERS):
            return found
        return Undecoded(_TOO_LONG, found.decoded.schema_id)


def _is_longer(value: object, limit: int) -> bool:
    """Estimate the length before printing. Each element of an array repeats its schema's names."""
    pending = [value]
    while pending and limit >= 0:
        node = pending.pop()
        if isinstance(node, dict):
            limit -= sum(map(len, node))
            pending += node.values()
        elif isinstance(node, list):
            pending += node
        elif isinstance(node, str):
            limit -= len(node)
    return limit < 0


class _InternalDecoder(Decoder):
    def __init__(self, decode: CoordinatorDecoder) -> None:
        super().__init__()
        self._decode = decode

    async def decode(self, record: Record) -> tuple[Part, Part]:
        try:
            decoded = self._decode(record.key or b"", record.value)
            if isinstance(decoded, RawCoordinatorRecord):
                raise DecodeError(f"record type {decoded.record_type} or its version is unknown")
        except DecodeError as error:
            if record.value is None:
                return Part(record.key, problem=str(error)), Part(None)
            return Part(record.key), Part(record.value, problem=str(error))
        key = _as_json({"type": type_name(decoded.key), **to_plain(decoded.key)})
        value = None if decoded.value is None else _as_json(_with_assignments(decoded.value))
        return Part(key, record.key, format=INTERNAL), Part(value, record.value, format=INTERNAL if value else "")


def _with_assignments(value: Message) -> Any:
    """Also decode what the members of a classic consumer group embed as bytes."""
    plain = to_plain(value)
    if isinstance(value, GroupMetadataValue) and value.protocol_type == "consumer":
        for member, shown in zip(value.members, plain["members"], strict=True):
            with suppress(DecodeError, UnsupportedVersion):
                shown["subscription"] = to_plain(decode_versioned(ConsumerProtocolSubscription, member.subscription))
                shown["assignment"] = to_plain(decode_versioned(ConsumerProtocolAssignment, member.assignment))
    return plain


def _as_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")
