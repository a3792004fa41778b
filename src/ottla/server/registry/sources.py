"""Resolves a schema's references to stored versions. Nothing else is ever read."""

from dataclasses import replace
from typing import Final

from ottla.common.schemas.limits import MAX_REFERENCE_DEPTH, MAX_REFERENCES
from ottla.common.schemas.model import InvalidSchema, Reference, SchemaType, Source
from ottla.server.registry import names
from ottla.server.registry.model import Content, Version
from ottla.server.registry.storage.state import State

LATEST: Final = -1


def pin_references(state: State, context: str, content: Content, *, deleted: bool = False) -> Content:
    """Replace each reference to the latest version by its number. Raises `InvalidSchema` if a target is missing."""
    pinned = []
    for reference in content.references:
        target = _target(state, context, reference)
        if target.is_deleted and not deleted:
            raise InvalidSchema(f"the reference {reference.name!r} names {target}, which is deleted")
        pinned.append(replace(reference, version=target.number))
    return content._replace(references=tuple(pinned))


class Sources:
    """Builds the input of the parsers. Raises `InvalidSchema`.

    Attributes:
        used: The source of each version that was referenced, directly or not.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self.used: dict[Version, Source] = {}

    def build(self, context: str, content: Content, depth: int = 0) -> Source:
        if content.type not in SchemaType.__members__:
            raise InvalidSchema(f"the schema type is {content.type!r}; expected one of {', '.join(SchemaType)}")
        if depth > MAX_REFERENCE_DEPTH:
            raise InvalidSchema(f"references are cyclic or nested more than {MAX_REFERENCE_DEPTH} deep")
        if max(len(self.used), len(content.references)) > MAX_REFERENCES:
            raise InvalidSchema(f"the schema has more than {MAX_REFERENCES} references, counting indirect ones")
        references = []
        for reference in content.references:
            target = _target(self._state, context, reference)
            if target not in self.used:
                self.used[target] = self.build(target.context, target.content, depth + 1)
            references.append((reference.name, self.used[target]))
        return Source(SchemaType(content.type), content.text, tuple(references))


def source_of(state: State, version: Version) -> Source:
    return Sources(state).build(version.context, version.content)


def _target(state: State, context: str, reference: Reference) -> Version:
    subject = names.qualify(reference.subject, context)
    target = state.latest(subject) if reference.version == LATEST else state.version(subject, reference.version)
    if target is None:
        raise InvalidSchema(
            f"the reference {reference.name!r} names version {reference.version} of subject {subject!r}, "
            "which does not exist"
        )
    return target
