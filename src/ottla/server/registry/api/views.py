"""Schemas as the API shows them."""

from dataclasses import asdict

from ottla.common.schemas.model import SchemaType
from ottla.server.registry.api.call import Call
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.model import Content, Json, Version
from ottla.server.registry.storage.state import State


class TextResponse(str):
    """A response that is sent as it is, rather than as a JSON string."""


def describe(version: Version, text: str | None = None) -> Json:
    content = version.content
    return {
        "subject": version.subject,
        "version": version.number,
        "id": version.id,
        "guid": version.guid,
        "schemaType": content.type,
        **({"references": [asdict(one) for one in content.references]} if content.references else {}),
        **version.contract,
        "schema": content.text if text is None else text,
        "deleted": version.is_deleted,
    }


async def show(call: Call, state: State, version: Version, sent: Content | None = None) -> Json:
    """Describe a version in the format that the request asks for, or else in which it was `sent`.

    A client may cache the response in place of what it sent, and expect a descriptor there.
    """
    wanted, content = call.query("format", "serialized" if sent and sent.is_descriptor else None), version.content
    if wanted == "resolved" and content.type == SchemaType.AVRO and content.references:
        raise ApiError(Code.UNPROCESSABLE, "This registry does not support format=resolved; read each reference")
    is_serialized = wanted == "serialized" and content.type == SchemaType.PROTOBUF
    return describe(version, await call.analyst.serialize(state, version) if is_serialized else None)
