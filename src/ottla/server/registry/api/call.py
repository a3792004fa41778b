"""One request, with its path, query and body checked and converted."""

import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Final
from urllib.parse import unquote_to_bytes

from starlette.requests import Request

from ottla.acls import Operation
from ottla.server.registry import names
from ottla.server.registry.access import Caller
from ottla.server.registry.analysis import Analyst
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.model import MAX_NUMBER, Json
from ottla.server.registry.registration import Registrar
from ottla.server.registry.storage.records import decode_object
from ottla.server.registry.storage.state import State
from ottla.server.registry.storage.store import RegistryStore

MAX_BODY_BYTES: Final = 4 * 1024 * 1024
_FORM_TYPES: Final = ("application/x-www-form-urlencoded", "multipart/form-data", "text/plain")
"""The types that a page on another site may post without the browser asking first."""


_audit = logging.getLogger("ottla.server.registry.audit")
_audit.setLevel(logging.INFO)  # the registry's processes otherwise log only warnings


@dataclass(frozen=True, slots=True)
class Call:
    """What a handler gets. Its methods raise `ApiError`."""

    request: Request
    caller: Caller
    store: RegistryStore
    analyst: Analyst

    @property
    def registrar(self) -> Registrar:
        return Registrar(self.store, self.analyst)

    def segment(self, name: str, default: str = "") -> str:
        """Return a part of the path. Routes match the raw path, because a subject may contain a slash."""
        try:
            return unquote_to_bytes(self.request.path_params.get(name, default).encode("latin-1")).decode()
        except UnicodeDecodeError:
            raise ApiError(Code.BAD_REQUEST, f"The {name} is not valid UTF-8") from None

    @property
    def context(self) -> str:
        """The context of a path that starts with /contexts/NAME."""
        name = self.segment("context").strip(":")
        if ":" in name:
            raise ApiError(Code.INVALID_SUBJECT, f"The context {name!r} contains a colon")
        return name if name.startswith(".") else f".{name}"

    @property
    def subject(self) -> str:
        """The subject in the path, or without one the scope of the context."""
        return names.qualify(self.segment("subject"), self.context)

    @property
    def prefix(self) -> str:
        """The subjects that a listing covers."""
        prefix = self.query("subjectPrefix", None if "context" in self.request.path_params else names.ALL_CONTEXTS)
        return prefix if prefix.startswith(names.ALL_CONTEXTS) else names.qualify(prefix, self.context)

    @property
    def version(self) -> int | None:
        """The version in the path, or None for the latest."""
        text = self.segment("version")
        if text in ("latest", "-1"):
            return None
        if number := parse_number(text):
            return number
        raise ApiError(
            Code.INVALID_VERSION,
            f"The specified version '{text}' is not a valid version id. "
            'Allowed values are between [1, 2^31-1] and the string "latest"',
        )

    def query(self, name: str, default: str | None = None) -> str:
        return self.request.query_params.get(name, default or "")

    def flag(self, name: str) -> bool:
        return self.query(name).lower() == "true"

    def page[T](self, items: Iterable[T]) -> list[T]:
        """Apply the parameters `offset` and `limit`. A negative limit is none."""
        offset, limit = parse_number(self.query("offset") or "0"), self.query("limit") or "-1"
        count = parse_number(limit.removeprefix("-"))
        if offset is None or count is None:
            raise ApiError(Code.BAD_REQUEST, "offset and limit must be integers, and offset must not be negative")
        return list(islice(items, offset, None if limit.startswith("-") else offset + count))

    def log_deletion(self, what: str, *, is_permanent: bool = True) -> None:
        """Log what the caller has deleted. Names in `what` must be quoted with `repr`."""
        host = "an unknown address" if self.request.client is None else self.request.client.host
        action = "permanently deleted" if is_permanent else "soft-deleted"
        _audit.info("%s %s by %s from %s", what, action, self.caller.name, host)

    async def read_subject(self) -> State:
        """Return the current state, if the caller may read the subject in the path."""
        await self.caller.require(Operation.DESCRIBE, self.subject)
        return await self.store.catch_up()

    async def body(self) -> Json:
        headers = self.request.headers
        if headers.get("content-type", "").lower().startswith(_FORM_TYPES):
            raise ApiError(Code.UNSUPPORTED_MEDIA_TYPE, "Send Content-Type: application/json")
        data = bytearray()
        async for chunk in self.request.stream():
            data += chunk
            if len(data) > MAX_BODY_BYTES:
                raise ApiError(Code.BODY_TOO_LARGE, f"The request body exceeds the limit of {MAX_BODY_BYTES} bytes")
        with invalid_as(Code.BAD_REQUEST, "Invalid request body"):
            return decode_object(bytes(data))


def parse_number(text: str) -> int | None:
    """Return an id, version or count, or None if the text is not one."""
    is_number = text.isascii() and text.isdigit() and len(text) <= len(str(MAX_NUMBER))
    return int(text) if is_number and int(text) <= MAX_NUMBER else None


@contextmanager
def invalid_as(code: Code, summary: str) -> Iterator[None]:
    """Turn a `ValueError` into an `ApiError`."""
    try:
        yield
    except ValueError as error:
        raise ApiError(code, f"{summary}: {error}") from None


def refuse_unsupported(body: Json, fields: Iterable[str]) -> None:
    """Refuse the fields that Confluent acts on and this registry would drop. Clients send them empty by default."""
    for name in fields:
        value = body.get(name)
        if any(value.values()) if isinstance(value, dict) else value:
            raise ApiError(Code.UNPROCESSABLE, f"This registry does not support {name!r}")
