"""/subjects and /compatibility."""

from functools import partial
from typing import Final

from ottla.acls import Operation
from ottla.common.schemas.limits import MAX_REFERENCES
from ottla.common.schemas.model import InvalidSchema, SchemaType
from ottla.server.registry import deletion, metadata, names
from ottla.server.registry.api.call import Call, invalid_as, refuse_unsupported
from ottla.server.registry.api.views import TextResponse, show
from ottla.server.registry.errors import ApiError, Code, SchemaNotFound
from ottla.server.registry.lookup import find_version, latest_version, subject_of_reference
from ottla.server.registry.model import Content, Json, Version
from ottla.server.registry.registration import SchemaProposal
from ottla.server.registry.storage.records import decode_references, field
from ottla.server.registry.storage.state import State

_UNSUPPORTED: Final = ("ruleSet", "schemaTagsToAdd", "schemaTagsToRemove")


async def list_subjects(call: Call) -> list[str]:
    state, prefix = await call.store.catch_up(), call.prefix
    only_deleted = call.flag("deletedOnly")
    shows_deleted = only_deleted or call.flag("deleted")
    subjects = [
        subject
        for subject in state.subjects
        if names.has_prefix(subject, prefix) and (not only_deleted if state.latest(subject) else shows_deleted)
    ]
    return call.page(sorted(await call.caller.allowed(Operation.DESCRIBE, subjects)))


async def list_versions(call: Call) -> list[int]:
    state, only_deleted = await call.read_subject(), call.flag("deletedOnly")
    deleted = only_deleted or call.flag("deleted")
    latest_version(state, call.subject, deleted=deleted)
    versions = state.newest_first(call.subject, deleted=deleted)
    return call.page(sorted(version.number for version in versions if version.is_deleted or not only_deleted))


async def get_version(call: Call) -> Json:
    return await show(call, *await _find(call, deleted=call.flag("deleted")))


async def latest_with_metadata(call: Call) -> Json:
    """Find the newest version whose metadata has each property that a `key` and a `value` give."""
    state, deleted = await call.read_subject(), call.flag("deleted")
    keys, values = (call.request.query_params.getlist(name) for name in ("key", "value"))
    if len(keys) != len(values):
        raise ApiError(Code.BAD_REQUEST, f"Each key needs a value, but there are {len(keys)} and {len(values)}")
    latest_version(state, call.subject, deleted=deleted)
    for version in state.newest_first(call.subject, deleted=deleted):
        properties = metadata.of(version).get("properties", {})
        if all(properties.get(key) == value for key, value in zip(keys, values, strict=True)):
            return await show(call, state, version)
    raise SchemaNotFound


async def get_text(call: Call) -> TextResponse:
    return TextResponse((await get_version(call))["schema"])


async def referenced_by(call: Call) -> list[int]:
    state, version = await _find(call, deleted=call.version is not None or call.flag("deleted"))
    users = [user for user in state.by_target[version.subject, version.number] if not user.is_deleted]
    return call.page(sorted({user.id for user in users}))


async def _find(call: Call, *, deleted: bool) -> tuple[State, Version]:
    number, state = call.version, await call.read_subject()
    subject = call.subject if number is None else subject_of_reference(state, call.subject, number)
    return state, find_version(state, subject, number, deleted=deleted)


async def register(call: Call) -> Json:
    await call.caller.require(Operation.WRITE, call.subject)
    proposal = await _read_proposal(call)
    if proposal.id is not None:  # all subjects of a context share its ids
        await call.caller.require(Operation.WRITE, names.join(proposal.context))
    version = await call.registrar.register(proposal)
    return await show(call, call.store.state, version, proposal.content)


async def look_up(call: Call) -> Json:
    state, deleted = await call.read_subject(), call.flag("deleted")
    proposal = await _read_proposal(call)
    latest_version(state, call.subject, deleted=deleted)
    if (found := await call.registrar.find(state, proposal, deleted=deleted)) is None:
        raise SchemaNotFound
    return await show(call, state, found, proposal.content)


async def check_subject(call: Call) -> Json:
    """Compare with the versions that a registration would."""
    state = await call.read_subject()
    proposal = await _read_proposal(call)
    return _verdict(call, await call.registrar.check(state, proposal, list(state.newest_first(call.subject))[::-1]))


async def check_version(call: Call) -> Json:
    number, state = call.version, await call.read_subject()
    proposal = await _read_proposal(call)
    is_first = number is None and state.latest(call.subject) is None
    earlier = [] if is_first else [find_version(state, call.subject, number)]
    return _verdict(call, await call.registrar.check(state, proposal, earlier))


def _verdict(call: Call, problems: list[str]) -> Json:
    return {"is_compatible": not problems, **({"messages": problems} if call.flag("verbose") else {})}


async def delete_subject(call: Call) -> list[int]:
    await call.caller.require(Operation.DELETE, call.subject)
    is_permanent = call.flag("permanent")
    numbers = await call.store.commit(partial(deletion.delete_subject, call.subject, is_permanent))
    call.log_deletion(f"subject {call.subject!r} with {len(numbers)} versions", is_permanent=is_permanent)
    return numbers


async def delete_version(call: Call) -> int:
    await call.caller.require(Operation.DELETE, call.subject)
    is_permanent = call.flag("permanent")
    number = await call.store.commit(partial(deletion.delete_version, call.subject, call.version, is_permanent))
    call.log_deletion(f"version {number} of subject {call.subject!r}", is_permanent=is_permanent)
    return number


async def _read_proposal(call: Call) -> SchemaProposal:
    body = await call.body()
    refuse_unsupported(body, _UNSUPPORTED)
    with invalid_as(Code.INVALID_SCHEMA, "Invalid schema"):
        if len(field(body, "references", list, [])) > MAX_REFERENCES:
            raise InvalidSchema(f"the schema has more than {MAX_REFERENCES} references")
        schema_type = field(body, "schemaType", str, "") or SchemaType.AVRO.value
        content = Content(schema_type, field(body, "schema", str), decode_references(body))
        if not content.text.strip():
            raise ApiError(Code.INVALID_SCHEMA, "Empty schema")
        if any(len(one.name) + len(one.subject) > 2 * names.MAX_NAME_LENGTH for one in content.references):
            raise InvalidSchema(f"a reference's name or subject has more than {names.MAX_NAME_LENGTH} characters")
        schema_id, number = (max(field(body, name, int, 0), 0) or None for name in ("id", "version"))
        given = None if body.get("metadata") is None else metadata.normalized(body["metadata"])
    proposal = SchemaProposal(call.subject, content, call.flag("normalize"), schema_id, number, given)
    targets = (names.qualify(reference.subject, proposal.context) for reference in content.references)
    await call.caller.require(Operation.DESCRIBE, *targets)
    return proposal
