"""/schemas."""

from collections.abc import Callable
from itertools import islice

from ottla.acls import Operation
from ottla.common.schemas.model import SchemaType
from ottla.server.registry import names
from ottla.server.registry.api.call import Call, parse_number
from ottla.server.registry.api.views import TextResponse, describe, show
from ottla.server.registry.errors import ApiError, Code, SchemaNotFound
from ottla.server.registry.lookup import context_of_id
from ottla.server.registry.model import Json, Version
from ottla.server.registry.storage.state import State, Versions


async def list_types(call: Call) -> list[str]:
    return list(SchemaType)


async def list_schemas(call: Call) -> list[Json]:
    state, prefix = await call.store.catch_up(), call.prefix
    subjects = await call.caller.allowed(
        Operation.DESCRIBE, [subject for subject in state.subjects if names.has_prefix(subject, prefix)]
    )
    deleted, count = call.flag("deleted"), 1 if call.flag("latestOnly") else None
    versions = (
        version
        for subject in sorted(subjects)
        for version in list(islice(state.newest_first(subject, deleted=deleted), count))[::-1]
    )
    return [describe(version) for version in call.page(versions)]


async def get_schema(call: Call) -> Json:
    """A known id is served from memory, so that consumers keep working while the cluster is unavailable."""
    state, find = call.store.state, _finder(call)
    hint = names.qualify(call.query("subject"), call.context)
    if not _is_certain(find(state), state, hint):
        state = await call.store.catch_up()
    shown = await show(call, state, await _one_readable(call, find(state)))
    if call.flag("fetchMaxId"):
        shown["maxId"] = state.highest_ids[names.split(shown["subject"])[0]]
    return shown


def _is_certain(versions: Versions, state: State, hint: str) -> bool:
    """With several contexts, a record that has not been read yet may give the subject's own context that id."""
    return bool(versions) and (len(state.contexts) == 1 or not hint or any(one.subject == hint for one in versions))


async def _one_readable(call: Call, versions: Versions) -> Version:
    """Return the latest version that the caller may read, since a topic from elsewhere may give an id to several."""
    if not versions:
        raise _not_found(call)
    last = next(reversed(versions))
    if await call.caller.allowed(Operation.DESCRIBE, [last.subject]):
        return last
    return (await _readable(call, [one for one in versions if one.content == last.content]))[-1]


async def get_text(call: Call) -> TextResponse:
    return TextResponse((await get_schema(call))["schema"])


async def list_subjects(call: Call) -> list[str]:
    return call.page(sorted({version.subject for version in await _usages(call, deleted=call.flag("deleted"))}))


async def list_versions(call: Call) -> list[Json]:
    usages = sorted((version.subject, version.number) for version in await _usages(call, deleted=call.flag("deleted")))
    return [{"subject": subject, "version": number} for subject, number in call.page(usages)]


async def list_ids(call: Call) -> list[Json]:
    ids = sorted({(version.context, version.id) for version in await _usages(call, deleted=True)})
    return [{"context": context, "id": schema_id} for context, schema_id in call.page(ids)]


async def _usages(call: Call, *, deleted: bool) -> list[Version]:
    versions = list(_finder(call)(await call.store.catch_up()))
    return [version for version in await _readable(call, versions) if deleted or not version.is_deleted]


async def _readable(call: Call, versions: list[Version]) -> list[Version]:
    if not versions:
        raise SchemaNotFound
    subjects = await call.caller.allowed(Operation.DESCRIBE, {version.subject for version in versions})
    if not subjects:
        raise ApiError(Code.FORBIDDEN, "This needs DESCRIBE permission on the topic of one of the schema's subjects")
    return [version for version in versions if version.subject in subjects]


def _finder(call: Call) -> Callable[[State], Versions]:
    """Return what finds the versions that have the id or GUID in the path."""
    if guid := call.segment("guid").lower():
        return lambda state: state.by_guid[guid]
    schema_id, hint = parse_number(call.segment("id")), names.qualify(call.query("subject"), call.context)
    if schema_id is None:
        raise _not_found(call)
    return lambda state: state.by_id[context_of_id(state, schema_id, hint), schema_id]


def _not_found(call: Call) -> ApiError:
    return SchemaNotFound(call.segment("id") or call.segment("guid"))
