"""Looks up and registers schemas.

Parsing and comparing may be slow, so they precede the write and hold no lock. The write then checks that what they
depended on is unchanged, and otherwise the registration starts again.

A request without `metadata` matches a stored schema with any metadata, and a new version then inherits the metadata of
the latest one. A client sends `"metadata": {}` to register a version without any.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from ottla.common.schemas.limits import MAX_SCHEMA_BYTES
from ottla.common.schemas.model import InvalidSchema, ParsedSchema, SchemaType
from ottla.common.schemas.wire import guid_of
from ottla.server.registry import metadata, names
from ottla.server.registry.analysis import Analyst
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.ids import allocate_id
from ottla.server.registry.model import CONTRACT_FIELDS, MAX_NUMBER, Content, Json, Mode, Version
from ottla.server.registry.policies import NORMALIZE, check_writable, config_of, level_of, mode_of
from ottla.server.registry.sources import Sources, pin_references
from ottla.server.registry.storage import records
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.store import Decision, RegistryStore

MAX_REPRINTED: Final = 100
"""How many of a subject's latest versions are recognised in a spelling other than the stored one."""


class SchemaProposal(NamedTuple):
    """A schema that a client sent for a subject, with the id, version and metadata that it asks for, if any."""

    subject: str
    content: Content
    normalize: bool = False
    id: int | None = None
    number: int | None = None
    metadata: Json | None = None

    @property
    def context(self) -> str:
        return names.split(self.subject)[0]

    def accepts(self, version: Version) -> bool:
        """Serializers send no metadata, and must find their schema whatever metadata it was given."""
        return self.metadata is None or self.metadata == metadata.of(version)


class _Draft(NamedTuple):
    """A valid schema, as it would be stored."""

    content: Content
    parsed: ParsedSchema


class _Basis(NamedTuple):
    """What the verdict on a proposal depends on."""

    mode: str
    config: Json
    earlier: Sequence[Version]
    referenced: Sequence[Version]


class Registrar:
    """Its coroutines raise `ApiError`, `InvalidSchema` and `KafkaError`."""

    def __init__(self, store: RegistryStore, analyst: Analyst) -> None:
        self._store = store
        self._analyst = analyst

    async def find(self, state: State, proposal: SchemaProposal, *, deleted: bool) -> Version | None:
        """Return the subject's newest version that has this schema, or else its normal form."""
        found = await self._find_or_draft(state, proposal, deleted=deleted)
        if isinstance(found, Version):
            return found
        if _normalizes(state, proposal):
            return None
        normal = await self._draft(state, proposal._replace(normalize=True))
        return _with_content(state, proposal, normal.content, deleted=deleted)

    async def check(self, state: State, proposal: SchemaProposal, earlier: Sequence[Version]) -> list[str]:
        """Return why a schema may not follow these versions."""
        draft = await self._draft(state, proposal)
        return await self._analyst.compare(state, config_of(state, proposal.subject), draft.parsed, earlier)

    async def register(self, proposal: SchemaProposal) -> Version:
        """Return the version that has this schema, which is added unless the subject has it."""
        names.check_subject(proposal.subject)
        while True:
            state = await self._store.catch_up()
            basis = _basis(state, proposal)
            if basis.mode == Mode.IMPORT and proposal.id is not None:
                content = await self._imported(state, proposal)
            else:
                found = await self._find_or_draft(state, proposal, deleted=False)
                if isinstance(found, Version) and proposal.id in (None, found.id):
                    return found
                _check_mode(state, proposal)
                assert isinstance(found, _Draft)
                content = found.content
                if problems := await self._analyst.compare(state, basis.config, found.parsed, basis.earlier):
                    details, level = "; ".join(problems), level_of(basis.config).value
                    raise ApiError(
                        Code.INCOMPATIBLE,
                        "Schema being registered is incompatible with an earlier schema for subject "
                        f'"{proposal.subject}", details: [{details}, {{compatibility: {level!r}}}]',
                    )
            if (version := await self._store.commit(partial(_decide, proposal, content, basis))) is not None:
                return version

    async def _imported(self, state: State, proposal: SchemaProposal) -> Content:
        """Keep the text, because its GUID depends on it. A Protobuf descriptor in base64 is no text."""
        printed, sent = (await self._draft(state, proposal, registered=True)).content, proposal.content
        return printed if proposal.normalize or sent.is_descriptor else printed._replace(text=sent.text)

    async def _draft(self, state: State, proposal: SchemaProposal, *, registered: bool = False) -> _Draft:
        content = pin_references(state, proposal.context, proposal.content, deleted=True)
        source = Sources(state).build(proposal.context, content)
        normalize = _normalizes(state, proposal)
        parsed, text = await self._analyst.parse(source, normalize=normalize, registered=registered)
        if len(text.encode(errors="replace")) > MAX_SCHEMA_BYTES:
            raise InvalidSchema(f"the schema has more than {MAX_SCHEMA_BYTES} bytes as the registry prints it")
        references = sorted(content.references, key=lambda one: one.name) if normalize else content.references
        return _Draft(Content(content.type, text, tuple(references)), parsed)

    async def _find_or_draft(self, state: State, proposal: SchemaProposal, *, deleted: bool) -> Version | _Draft:
        if found := _with_content(state, proposal, proposal.content, deleted=deleted):
            return found
        try:
            draft = await self._draft(state, proposal)
        except InvalidSchema:
            if found := await self._find_tolerated(state, proposal, deleted=deleted):
                return found
            raise
        return await self._find_draft(state, proposal, draft, deleted=deleted) or draft

    async def _find_tolerated(self, state: State, proposal: SchemaProposal, *, deleted: bool) -> Version | None:
        """Producers keep sending an invalid schema that another registry accepted, in their own spelling."""
        if proposal.content.type == SchemaType.PROTOBUF or proposal.subject not in state.subjects:
            return None  # protoc tolerates nothing
        try:
            draft = await self._draft(state, proposal, registered=True)
        except InvalidSchema:
            return None
        return await self._find_draft(state, proposal, draft, deleted=deleted)

    async def _find_draft(
        self, state: State, proposal: SchemaProposal, draft: _Draft, *, deleted: bool
    ) -> Version | None:
        subject, normalize = proposal.subject, _normalizes(state, proposal)
        if found := _with_content(state, proposal, draft.content, deleted=deleted):
            return found
        # Another registry, or this one without normalisation, may have stored the same schema in other words.
        similar = [
            version
            for version in islice(state.newest_first(subject, deleted=deleted), MAX_REPRINTED)
            if version.content.type == draft.content.type
            and proposal.accepts(version)
            and set(version.content.references) == set(draft.content.references)
        ]
        await self._analyst.print_stored(state, similar, normalize=normalize)
        return next((version for version in similar if version.printed[normalize] == draft.content.text), None)


def _normalizes(state: State, proposal: SchemaProposal) -> bool:
    return proposal.normalize or config_of(state, proposal.subject).get(NORMALIZE) is True


def _with_content(state: State, proposal: SchemaProposal, content: Content, *, deleted: bool = False) -> Version | None:
    stored = state.by_subject_and_content[proposal.subject, content]
    versions = (one for one in stored if (deleted or not one.is_deleted) and proposal.accepts(one))
    return max(versions, key=lambda version: version.number, default=None)


def _basis(state: State, proposal: SchemaProposal) -> _Basis:
    config = config_of(state, proposal.subject)
    level = level_of(config)
    earlier = list(islice(state.newest_first(proposal.subject), None if level.transitive else 1))[::-1]
    sources = Sources(state)
    sources.build(proposal.context, proposal.content)
    return _Basis(mode_of(state, proposal.subject), config, level.select(earlier), list(sources.used))


def _check_mode(state: State, proposal: SchemaProposal) -> None:
    """Check a proposal that is not an import."""
    check_writable(state, proposal.subject)
    if mode_of(state, proposal.subject) == Mode.IMPORT:
        raise ApiError(Code.NOT_PERMITTED, f"Subject {proposal.subject!r} is in IMPORT mode, so the schema needs an id")
    if proposal.id is not None:
        raise ApiError(Code.NOT_PERMITTED, f"Subject {proposal.subject!r} must be in IMPORT mode to choose an id")


def _decide(proposal: SchemaProposal, content: Content, basis: _Basis, state: State) -> Decision[Version | None]:
    """The result is None if the proposal must be examined again."""
    if _basis(state, proposal) != basis:
        return None, []
    is_import = proposal.id is not None
    existing = _with_content(state, proposal, content)
    if is_import and proposal.number is not None:
        existing = state.version(proposal.subject, proposal.number)
    is_same = existing and existing.content == content and proposal.accepts(existing)
    if existing and is_same and not existing.is_deleted and proposal.id in (None, existing.id):
        return existing, []
    pin_references(state, proposal.context, content, deleted=is_import)
    version, id_changes = _new_version(state, proposal, content)
    changes = [] if version.context in state.contexts else [records.put_context(version.context)]
    return version, [*changes, *id_changes, records.put_version(version)]


def _new_version(state: State, proposal: SchemaProposal, content: Content) -> Decision[Version]:
    subject, context = proposal.subject, proposal.context
    number = _choose_number(state, proposal)
    if proposal.id is not None:
        contract = _contract(None, proposal)
        guid = _guid(content, contract)
        if same := _check_id(state, proposal, proposal.id, content, guid):
            guid, contract = same.guid, same.contract
        return Version(subject, number, proposal.id, guid, content, others=contract), []
    contract = _contract(state.latest(subject), proposal)
    for same in state.by_content[context, content]:
        served = state.by_id.last((context, same.id))
        if same.contract == contract and served is not None and served.content == content:
            return Version(subject, number, same.id, same.guid, content, others=contract), []
    schema_id, changes = allocate_id(state, context)
    return Version(subject, number, schema_id, _guid(content, contract), content, others=contract), changes


def _contract(previous: Version | None, proposal: SchemaProposal) -> Json:
    """What a proposal does not replace is inherited: dropping it would switch off rules that clients apply."""
    contract = {} if previous is None else previous.contract
    if proposal.metadata is not None:
        contract["metadata"] = proposal.metadata
    return {name: contract[name] for name in CONTRACT_FIELDS if contract.get(name)}


def _guid(content: Content, contract: Json) -> str:
    if contract.keys() <= {"metadata"}:
        with suppress(ValueError):
            return guid_of(content.text, content.references, metadata.hashed_text(contract.get("metadata")))
    return guid_of(content.text + json.dumps(contract), content.references)


def _choose_number(state: State, proposal: SchemaProposal) -> int:
    last = state.latest(proposal.subject, deleted=True)
    following = 1 if last is None else last.number + 1
    number = proposal.number or following
    if number > MAX_NUMBER:
        raise ApiError(Code.NOT_PERMITTED, f"Subject {proposal.subject!r} has used the highest version")
    if proposal.id is None and number != following:
        raise ApiError(Code.INVALID_SCHEMA, "Version is not one more than previous version")
    taken = state.version(proposal.subject, number)
    if taken is not None and taken.id != proposal.id:
        raise ApiError(Code.NOT_PERMITTED, f"The {taken} exists with id {taken.id}; delete it permanently first")
    return number


def _check_id(state: State, proposal: SchemaProposal, schema_id: int, content: Content, guid: str) -> Version | None:
    """Raise unless an id is new or means this schema. Returns a version that has it."""
    key = proposal.context, schema_id
    if (same := state.by_id.last(key)) is None:
        is_same = state.retired_ids.get(key, guid) in (guid, guid_of(content.text, content.references))
    else:
        is_same = same.content == content and proposal.accepts(same)
    if not is_same:
        raise ApiError(Code.NOT_PERMITTED, f"The id {schema_id} was given to another schema, which records may name")
    return same
