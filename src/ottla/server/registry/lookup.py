"""Finds versions, with the API's errors for those that are missing."""

from ottla.server.registry import names
from ottla.server.registry.errors import ApiError, Code, SubjectNotFound
from ottla.server.registry.model import Version
from ottla.server.registry.storage.state import State


def latest_version(state: State, subject: str, *, deleted: bool = False) -> Version:
    if (latest := state.latest(subject, deleted=deleted)) is None:
        raise SubjectNotFound(subject)
    return latest


def find_version(state: State, subject: str, number: int | None, *, deleted: bool = False) -> Version:
    """Return a version, or without a number the latest."""
    latest = latest_version(state, subject, deleted=deleted)
    found = latest if number is None else state.version(subject, number)
    if found is None or (found.is_deleted and not deleted):
        raise ApiError(Code.NO_VERSION, f"Version {number} not found.")
    return found


def context_of_id(state: State, schema_id: int, subject: str) -> str:
    """Return the context that a client means by an id. A subject without a context may be in any of them."""
    context, name = names.split(subject)
    if name and context == names.DEFAULT_CONTEXT and len(state.contexts) > 1:
        for candidate in sorted(state.contexts):  # the default context is first
            qualified = names.join(candidate, name)
            if any(version.subject == qualified for version in state.by_id[candidate, schema_id]):
                return candidate
    return context


def subject_of_reference(state: State, subject: str, number: int) -> str:
    """Return the subject that a client means by a reference: deserializers omit the context of the schema that has it.

    Only a subject that the default context lacks is looked for elsewhere, and only one context may have a match.
    """
    if subject in state.subjects or names.split(subject)[0] != names.DEFAULT_CONTEXT:
        return subject
    candidates = (names.join(context, subject) for context in state.contexts)
    referenced = [candidate for candidate in candidates if state.by_target[candidate, number]]
    return referenced[0] if len(referenced) == 1 else subject
