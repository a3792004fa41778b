"""The client of a schema registry's REST API."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, Final, Self
from urllib.parse import quote, urlsplit
from weakref import WeakSet

from ottla.client.arguments.validation import checked_arguments, conform
from ottla.client.registry.cache import Cache
from ottla.client.registry.errors import RegistryError
from ottla.client.registry.model import RegisteredSchema, Schema, SubjectVersion, Verdict
from ottla.client.registry.settings import RegistrySettings, parse_urls
from ottla.client.runtime.threads import in_thread
from ottla.common.schemas.extra import require_extra
from ottla.common.schemas.limits import MAX_REFERENCE_DEPTH, MAX_REFERENCES
from ottla.common.schemas.model import InvalidSchema, ParsedSchema, SchemaType, Source
lazy from ottla.client.registry.transport import Transport
lazy from ottla.common.schemas.parsing import parse
lazy from ottla.common.schemas.shapes import Shape, shape_of

LATEST: Final = "latest"
PAGE_SIZE: Final = 1_000

type ReadySchema = tuple[Schema, ParsedSchema]

_clients: WeakSet[RegistryClient] = WeakSet()


@checked_arguments
class RegistryClient:
    """A client for any Confluent-compatible schema registry.

    Inside `async with` it reuses connections. Otherwise each request has its own, so it need not be closed, and
    threads and event loops may share it. Schemas that are read by id are cached. Each request raises
    `RegistryUnavailable` if the registry cannot be reached, and `RegistryError` if it refuses.

    Args:
        url: The registry's URL, or those of its instances, separated by commas.
        settings: Credentials, TLS, timeouts and limits.

    Attributes:
        url: The URLs without their credentials.
        settings: The settings.

    Raises:
        ValueError: A URL is invalid.
        MissingExtra: The `schemas` extra is not installed.
    """

    _resets = 0
    """How often a test broker has replaced this registry's data. See `note_reset`."""

    def __init__(self, url: str, *, settings: RegistrySettings | None = None) -> None:
        endpoints = parse_urls(url, settings)
        require_extra()
        self.url = ",".join(endpoint.url for endpoint in endpoints)
        self.settings = settings or RegistrySettings()
        self._transport = Transport(endpoints, self.settings)
        self._schemas: Cache[tuple[int | str, str | None], Schema] = Cache(self.settings.cache_capacity)
        self._parsed: Cache[tuple[Schema, str, bool], tuple[Source, ParsedSchema]] = Cache(self.settings.cache_capacity)
        _clients.add(self)

    def __repr__(self) -> str:
        return f"RegistryClient({self.url!r})"

    async def __aenter__(self) -> Self:
        await self._transport.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections that `async with` keeps. The client stays usable."""
        await self._transport.close()

    def clear_cache(self) -> None:
        """Forget cached schemas, for a registry that was reset and gives out its ids again."""
        self._schemas.clear()
        self._parsed.clear()

    # ---- reading

    async def subjects(self, *, prefix: str | None = None, deleted: bool = False) -> list[str]:
        """List subjects.

        Args:
            prefix: Lists only names that start with this. `:*:` selects all contexts.
            deleted: Include soft-deleted subjects.

        Returns:
            The names, sorted.
        """
        return sorted(await self._call(_list_of(str), "GET", "/subjects", subjectPrefix=prefix, deleted=deleted))

    async def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        """List a subject's versions.

        Args:
            subject: The subject.
            deleted: Include soft-deleted versions.

        Returns:
            The version numbers, sorted.
        """
        return sorted(await self._call(_list_of(int), "GET", _versions_path(subject), deleted=deleted))

    async def version(self, subject: str, version: int | str = LATEST, *, deleted: bool = False) -> RegisteredSchema:
        """Read one version of a subject.

        Args:
            subject: The subject.
            version: A number, or "latest".
            deleted: Also find a soft-deleted version.

        Returns:
            The version with its id and schema.
        """
        return await self._call(RegisteredSchema.from_json, "GET", _versions_path(subject, version), deleted=deleted)

    async def latest_versions(self, *, prefix: str | None = None) -> list[RegisteredSchema]:
        """Read the latest version of many subjects, with few requests where the registry can list schemas.

        Args:
            prefix: As for `subjects`.

        Returns:
            A version for each subject, sorted by subject.
        """

        def read(rows: Any) -> list[RegisteredSchema]:
            return list(map(RegisteredSchema.from_json, rows))

        names = await self.subjects(prefix=prefix)
        found: dict[str, RegisteredSchema] = {}
        with suppress(RegistryError):  # a failure that matters recurs below
            while (offset := len(found)) < len(names):
                paging = {"offset": str(offset), "limit": str(PAGE_SIZE)}
                page = await self._call(read, "GET", "/schemas", None, subjectPrefix=prefix, latestOnly=True, **paging)
                found |= {row.subject: row for row in page}
                if len(found) - offset != len(page):  # the registry ignores a parameter
                    found.clear()
                if len(found) <= offset:
                    break
        for name in names:
            if name not in found and (row := await unless_missing(self.version(name))):
                found[name] = row
        return [found[name] for name in names if name in found]

    async def schema(self, schema_id: int | str, *, subject: str | None = None) -> Schema:
        """Read a schema by the id that a record carries.

        Args:
            schema_id: A numeric id, or a GUID as text.
            subject: A subject or context (`:.name:`) that selects the context of a numeric id.

        Returns:
            The schema.
        """
        path = f"/schemas/ids/{schema_id}" if isinstance(schema_id, int) else f"/schemas/guids/{_segment(schema_id)}"
        fetch = partial(self._call, Schema.from_json, "GET", path, subject=subject)
        return await self._schemas.load((schema_id, subject), fetch)

    async def usages(self, schema_id: int, *, deleted: bool = False) -> list[SubjectVersion]:
        """Find where a schema is registered.

        Args:
            schema_id: The schema's id.
            deleted: Include soft-deleted versions.

        Returns:
            The subjects and versions, sorted.
        """

        def read(rows: Any) -> list[SubjectVersion]:
            return sorted(conform("version", (row["subject"], row["version"]), SubjectVersion) for row in rows)

        return await self._call(read, "GET", f"/schemas/ids/{schema_id}/versions", deleted=deleted)

    async def referenced_by(self, subject: str, version: int | str = LATEST) -> list[int]:
        """Find the schemas that refer to a version.

        Args:
            subject: The subject.
            version: A number, or "latest".

        Returns:
            Their ids.
        """
        return await self._call(_list_of(int), "GET", f"{_versions_path(subject, version)}/referencedby")

    async def parse(self, schema: Schema, *, subject: str | None = None, registered: bool = True) -> ParsedSchema:
        """Fetch a schema's references, and parse it in a thread. The result is cached.

        Args:
            schema: The schema, which need not be registered.
            subject: Its subject or context, to which references without a context belong.
            registered: Tolerate faults that some registries accept, such as invalid defaults.

        Returns:
            An object that encodes and decodes values.

        Raises:
            InvalidSchema: The schema is malformed, or its references are cyclic or too many.
        """
        return (await self._load(schema, context_of(subject or ""), registered))[1]

    async def _load(self, schema: Schema, context: str, registered: bool) -> tuple[Source, ParsedSchema]:
        async def load() -> tuple[Source, ParsedSchema]:
            source = await self._resolve(schema, context, {}, ())
            return source, await in_thread(_parse, source, registered)

        return await self._parsed.load((schema, context, registered), load)

    async def _resolve(
        self, schema: Schema, context: str, known: dict[SubjectVersion, Source], chain: Sequence[SubjectVersion]
    ) -> Source:
        sources = []
        for reference in schema.references:
            subject = reference.subject if context_of(reference.subject) else context + reference.subject
            target = SubjectVersion(subject, reference.version)
            if target in chain:
                raise InvalidSchema(f"version {target.version} of subject {subject!r} refers to itself")
            if target not in known:
                if len(chain) >= MAX_REFERENCE_DEPTH or len(known) >= MAX_REFERENCES:
                    raise InvalidSchema(f"more than {MAX_REFERENCES} references, or {MAX_REFERENCE_DEPTH} levels")
                found = await self.version(*target, deleted=target.version > 0)  # -1 is the latest live version
                known[target] = await self._resolve(found.schema, context_of(subject), known, (*chain, target))
            sources.append((reference.name, known[target]))
        return Source(schema.type, schema.text, tuple(sources))

    # ---- registering

    async def register(self, subject: str, schema: Schema, *, normalize: bool = False) -> int:
        """Add a schema as a subject's next version, unless the subject has it already.

        Args:
            subject: The subject.
            schema: The schema.
            normalize: Store it in normal form, so that equivalent spellings share an id.

        Returns:
            The schema's id.

        Raises:
            RegistryError: The schema is incompatible (status 409) or invalid (status 422).
        """
        path = _versions_path(subject)
        return await self._call(_field("id", int), "POST", path, schema.to_json(), normalize=normalize)

    async def lookup(
        self, subject: str, schema: Schema, *, normalize: bool = False, deleted: bool = False
    ) -> RegisteredSchema:
        """Find the version of a subject that has a given schema.

        Args:
            subject: The subject.
            schema: The schema.
            normalize: Compare normal forms.
            deleted: Also find a soft-deleted version.

        Returns:
            The version with its id.
        """
        path = f"/subjects/{_segment(subject)}"
        body = schema.to_json()
        return await self._call(RegisteredSchema.from_json, "POST", path, body, normalize=normalize, deleted=deleted)

    async def check(
        self, subject: str, schema: Schema, *, version: int | str | None = None, normalize: bool = False
    ) -> Verdict:
        """Test a schema's compatibility without registering it.

        Args:
            subject: The subject, whose compatibility level applies.
            schema: The schema.
            version: The only version to compare with. By default, those that `register` would check.
            normalize: Check the normal form.

        Returns:
            The verdict and its reasons.
        """

        def read(document: Any) -> Verdict:
            verdict: Verdict = conform("verdict", (document["is_compatible"], document.get("messages")), Verdict)
            return verdict

        path = f"/compatibility{_versions_path(subject, version)}"
        return await self._call(read, "POST", path, schema.to_json(), verbose=True, normalize=normalize)

    # ---- settings

    async def compatibility(self, subject: str | None = None) -> str:
        """Read the compatibility level in effect.

        Args:
            subject: A subject, or None for the registry's default.

        Returns:
            A level such as "BACKWARD".
        """
        return await self._setting("config", "compatibilityLevel", subject)

    async def set_compatibility(self, level: str | None, subject: str | None = None) -> None:
        """Change a compatibility level.

        Args:
            level: A level such as "FULL_TRANSITIVE", or None to return to the default.
            subject: A subject, or None for the registry's default.
        """
        await self._change("config", "compatibility", level, subject)

    async def mode(self, subject: str | None = None) -> str:
        """Read the mode in effect.

        Args:
            subject: A subject, or None for the registry's default.

        Returns:
            A mode such as "READWRITE".
        """
        return await self._setting("mode", "mode", subject)

    async def set_mode(self, mode: str | None, subject: str | None = None) -> None:
        """Change a mode.

        Args:
            mode: "READWRITE", "READONLY" or "IMPORT", or None to return to the default.
            subject: A subject, or None for the registry's default.
        """
        await self._change("mode", "mode", mode, subject)

    async def _setting(self, kind: str, name: str, subject: str | None) -> str:
        request = self._call(_field(name, str), "GET", _setting_path(kind, subject), defaultToGlobal=True)
        if subject is None:
            return await request
        return await unless_missing(request) or await self._setting(kind, name, None)  # not all know `defaultToGlobal`

    async def _change(self, kind: str, name: str, value: str | None, subject: str | None) -> None:
        if value is None:
            await unless_missing(self._call(bool, "DELETE", _setting_path(kind, subject)))
        else:
            await self._call(bool, "PUT", _setting_path(kind, subject), {name: value.upper()})

    # ---- deleting

    async def delete_subject(self, subject: str, *, permanent: bool = False) -> list[int]:
        """Delete all versions of a subject. After a soft deletion, their records can still be decoded.

        Args:
            subject: The subject.
            permanent: Remove a subject that is already soft-deleted.

        Returns:
            The deleted versions.
        """
        deleted = await self._call(_list_of(int), "DELETE", f"/subjects/{_segment(subject)}", permanent=permanent)
        self.clear_cache()
        return deleted

    async def delete_version(self, subject: str, version: int | str, *, permanent: bool = False) -> int:
        """Delete one version of a subject.

        Args:
            subject: The subject.
            version: A number, or "latest".
            permanent: Remove a version that is already soft-deleted.

        Returns:
            The version's number.
        """
        deleted = await self._call(int, "DELETE", _versions_path(subject, version), permanent=permanent)
        self.clear_cache()
        return deleted

    async def _call[T](
        self, read: Callable[[Any], T], method: str, path: str, body: object = None, **options: str | bool | None
    ) -> T:
        query = {name: "true" if value is True else value for name, value in options.items() if value}
        document = await self._transport.request(method, path, query, body)
        try:
            return read(document)
        except (TypeError, ValueError, LookupError, AttributeError, OverflowError) as error:
            problem = f"it lacks {error}" if isinstance(error, KeyError) else error
            raise RegistryError(f"{self.url} sent an unexpected response to {method} {path}: {problem}") from None


async def unless_missing[T](request: Awaitable[T]) -> T | None:
    """Return a request's result, or None if the registry says that its target does not exist."""
    try:
        return await request
    except RegistryError as error:
        if not error.is_not_found:
            raise
        return None


def note_reset(url: str) -> None:
    """Make this process's clients and serializers forget the ids of a test broker's registry, which reuses them."""
    port = urlsplit(url).port
    for client in list(_clients):
        first = urlsplit(client.url.partition(",")[0])
        if first.port == port and first.hostname in ("127.0.0.1", "localhost"):
            client.clear_cache()
            client._resets += 1


def cached_schema(registry: RegistryClient, schema_id: int | str, context: str | None) -> ReadySchema | None:
    """Return the schema that a record names, if that needs no request."""
    schema = registry._schemas.get((schema_id, context))
    parsed = None if schema is None else registry._parsed.get((schema, context or "", True))
    return None if schema is None or parsed is None else (schema, parsed[1])


async def load_schema(registry: RegistryClient, schema_id: int | str, context: str | None) -> ReadySchema:
    """Fetch and parse the schema that a record names. Raises `RegistryError` or `InvalidSchema`."""
    schema = await registry.schema(schema_id, subject=context)
    return schema, await registry.parse(schema, subject=context)


async def load_shape(registry: RegistryClient, schema: Schema, subject: str | None, message: str | None) -> Shape:
    """Return the outline of a schema's values. Raises `RegistryError`, `InvalidSchema` or `InvalidValue`."""
    return shape_of(*await registry._load(schema, context_of(subject or ""), True), message)


def context_prefix(name: str | None) -> str | None:
    """Return `:.name:` for a context's name, with or without its dot, and None for the default context."""
    bare = (name or "").strip(":").removeprefix(".")
    return f":.{bare}:" if bare else None


def context_of(subject: str) -> str:
    """Return a subject's context as a prefix such as `:.name:`, or "" if it names none."""
    name, colon, _ = subject[1:].partition(":")
    return f":{name}:" if subject.startswith(":.") and colon else ""


def _parse(source: Source, registered: bool) -> ParsedSchema:
    try:
        return parse(source, registered=registered)
    except OSError as error:  # not the schema's fault
        work = "run the Protobuf compiler" if source.type == SchemaType.PROTOBUF else "parse the schema"
        raise RegistryError(f"cannot {work}: {error}") from error


def _list_of[T](kind: type[T]) -> Callable[[Any], list[T]]:
    def read(document: Any) -> list[T]:
        if not isinstance(document, list):
            raise TypeError("it is not a list")
        return [conform("an item", item, kind) for item in document]

    return read


def _field[T](name: str, kind: type[T]) -> Callable[[Any], T]:
    return lambda document: conform(name, document[name], kind)


def _segment(name: str) -> str:
    if not name:
        raise ValueError("a subject, version or GUID must not be empty")
    return quote(name, safe="") if name.strip(".") else "%2E" * len(name)  # `..` would leave the path


def _versions_path(subject: str, version: int | str | None = None) -> str:
    return f"/subjects/{_segment(subject)}/versions" + ("" if version is None else f"/{_segment(str(version))}")


def _setting_path(kind: str, subject: str | None) -> str:
    return f"/{kind}" if subject is None else f"/{kind}/{_segment(subject)}"
