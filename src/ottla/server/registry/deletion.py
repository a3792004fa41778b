"""Soft deletion hides versions but keeps their ids readable. Permanent deletion, which must follow it, removes them."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ottla.server.registry import names
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.lookup import find_version, latest_version
from ottla.server.registry.model import Version
from ottla.server.registry.policies import check_writable
from ottla.server.registry.storage import records
from ottla.server.registry.storage.records import Change
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.store import Decision

_NOT_SOFT_DELETED: Final = "was not deleted first before being permanently deleted"
_SOFT_DELETED: Final = "was soft deleted.Set permanent=true to delete permanently"  # Confluent's text lacks the space


def delete_subject(subject: str, permanent: bool, state: State) -> Decision[list[int]]:
    """The result is the deleted version numbers. Soft deletion also removes the subject's config and mode."""
    last = latest_version(state, subject, deleted=True)
    check_writable(state, subject)
    if permanent and state.latest(subject) is not None:
        raise ApiError(Code.SUBJECT_NOT_SOFT_DELETED, f"Subject '{subject}' {_NOT_SOFT_DELETED}")
    versions = list(state.newest_first(subject, deleted=permanent))[::-1]
    if not versions:
        raise ApiError(Code.SUBJECT_SOFT_DELETED, f"Subject '{subject}' {_SOFT_DELETED}")
    _check_unreferenced(state, versions, permanent)
    if permanent:
        changes = _remove(state, versions)
    else:
        changes = [records.put_scoped(records.DELETE_SUBJECT, subject, {"version": last.number})]
        for keytype, stored in ((records.CONFIG, state.configs), (records.MODE, state.modes)):
            if subject in stored:
                changes.append(records.put_scoped(keytype, subject, None))
    return [version.number for version in versions], changes


def delete_version(subject: str, number: int | None, permanent: bool, state: State) -> Decision[int]:
    """Delete a version, or without a number the latest. The result is its number."""
    version = find_version(state, subject, number, deleted=permanent or number is not None)
    check_writable(state, subject)
    described = f"Subject '{subject}' Version {version.number}"
    if permanent and not version.is_deleted:
        raise ApiError(Code.VERSION_NOT_SOFT_DELETED, f"{described} {_NOT_SOFT_DELETED}")
    if version.is_deleted and not permanent:
        raise ApiError(Code.VERSION_SOFT_DELETED, f"{described} {_SOFT_DELETED}")
    _check_unreferenced(state, [version], permanent)
    changes = _remove(state, [version]) if permanent else [records.put_version(replace(version, is_deleted=True))]
    return version.number, changes


def delete_context(context: str, state: State) -> Decision[None]:
    """Remove an empty context from the list. Its ids stay retired."""
    if context == names.DEFAULT_CONTEXT:
        raise ApiError(Code.NOT_PERMITTED, "The default context cannot be deleted")
    if any(names.split(subject)[0] == context for subject in state.subjects):
        raise ApiError(Code.CONTEXT_NOT_EMPTY, f"The specified context '{names.join(context)}' is not empty.")
    return None, [records.put_context(context, exists=False)] if context in state.contexts else []


def _check_unreferenced(state: State, versions: Sequence[Version], permanent: bool) -> None:
    """A soft-deleted schema still decodes records, so it still needs its references."""
    deleted = set(versions)
    for version in versions:
        for user in state.by_target[version.subject, version.number]:
            if user not in deleted and (permanent or not user.is_deleted):
                key = f"{{magic=1,keytype=SCHEMA,subject={version.subject},version={version.number}}}"
                raise ApiError(Code.STILL_REFERENCED, f"One or more references exist to the schema {key}.")


def _remove(state: State, versions: Sequence[Version]) -> list[Change]:
    removed = set(versions)
    retired = {
        version.id: records.retire_id(version.context, version.id, version.guid)
        for version in versions
        if removed.issuperset(state.by_id[version.context, version.id])
    }
    keys = (records.version_key(version.subject, version.number) for version in versions)
    return [*retired.values(), *(tombstone for key in keys for tombstone in state.tombstones(key))]
