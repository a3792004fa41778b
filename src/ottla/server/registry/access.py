"""Who is calling, and what the cluster's ACLs allow them. Callers log in with their Kafka credentials."""

import asyncio
import base64
import hashlib
import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Final

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.network.cluster import Cluster
from ottla.common.clock import Clock
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla.errors import SaslAuthenticationFailed, UnsupportedSaslMechanism, UnsupportedVersion
from ottla.server.registry import names
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.storage.topic import TOPIC
from ottla.server.web.logins import LoginListener, log_in, log_in_again

VERIFY_SECONDS: Final = 5
"""How long a login counts before its credentials are checked again."""
IDLE_SECONDS: Final = 300
MAX_LOGINS: Final = 200
TOPICS_PER_REQUEST: Final = 1000

_OPERATIONS_FROM_VERSION: Final = 8
_TOPIC_SUBJECT: Final = re.compile(r"(?!\.\.?-(?:key|value)$)([A-Za-z0-9._-]{1,249})-(?:key|value)")
_REFUSALS: Final = (SaslAuthenticationFailed, UnsupportedSaslMechanism)


def topic_of(subject: str) -> str:
    """Return the topic whose ACLs a subject or context follows."""
    match = _TOPIC_SUBJECT.fullmatch(names.split(subject)[1])
    return TOPIC if match is None else match[1]


class Caller:
    """The permissions of a client's identity. Without a client, everything is allowed."""

    def __init__(self, cluster: Cluster | None, name: str = "an anonymous user") -> None:
        self._cluster = cluster
        self.name = name
        """For the log."""

    async def require(self, operation: Operation, *subjects: str) -> None:
        """Raise `ApiError` unless the operation is allowed on all subjects."""
        for subject in set(subjects) - await self.allowed(operation, subjects):
            raise ApiError(Code.FORBIDDEN, f"This needs {operation.name} permission on the topic {topic_of(subject)!r}")

    async def allowed(self, operation: Operation, subjects: Iterable[str]) -> set[str]:
        """Return those of the subjects on which the operation is allowed."""
        if self._cluster is None:
            return set(subjects)
        topics = {subject: topic_of(subject) for subject in subjects}
        distinct, allowed = list(set(topics.values())), set[str | None]()
        for chunk in batched(distinct, TOPICS_PER_REQUEST):
            response = await _describe(self._cluster, chunk)
            allowed.update(one.name for one in response.topics if one.topic_authorized_operations >> operation & 1)
        return {subject for subject, topic in topics.items() if topic in allowed}


async def _describe(cluster: Cluster, topics: Collection[str]) -> MetadataResponse:
    """Metadata reports the permitted operations even on a topic that does not exist."""
    if (await cluster.any_connection()).version_for(ApiKey.METADATA) < _OPERATIONS_FROM_VERSION:
        raise UnsupportedVersion("applying ACLs to subjects needs Kafka 2.3 or newer")
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name=topic) for topic in topics],
        allow_auto_topic_creation=False,
        include_topic_authorized_operations=True,
    )
    return await cluster.call(ApiKey.METADATA, request, MetadataResponse)


@dataclass(slots=True)
class _Login:
    bootstrap: str
    admin: Admin
    verified_at: float
    used_at: float


class Logins:
    """Identifies callers at `listeners`.

    If those offer no mechanism, callers are anonymous and have the first one's permissions; without any, they have all.
    """

    def __init__(self, listeners: Sequence[LoginListener], clock: Clock) -> None:
        self._listeners = listeners
        self._clock = clock
        self._mechanisms = list(dict.fromkeys(name for listener in listeners for name in listener.mechanisms))
        is_anonymous = bool(listeners) and not self._mechanisms
        self._anonymous = Cluster(listeners[0].bootstrap, listeners[0].cluster) if is_anonymous else None
        self._logins: dict[bytes, _Login] = {}  # the least recently used is first
        self._checks: dict[bytes, asyncio.Task[_Login]] = {}

    async def identify(self, authorization: str) -> Caller:
        """Return the caller for an Authorization header. Raises `ApiError` and `KafkaError`."""
        if not self._mechanisms:
            return Caller(self._anonymous)
        key, now = hashlib.sha256(authorization.encode()).digest(), self._clock.monotonic()
        login = self._logins.get(key)
        if login is None or now - login.verified_at >= VERIFY_SECONDS:
            if key not in self._checks:
                self._checks[key] = asyncio.create_task(self._check(key, authorization))
                self._checks[key].add_done_callback(lambda check: check.cancelled() or check.exception())
            login = await asyncio.shield(self._checks[key])
        login.used_at = now
        if key in self._logins:
            self._logins[key] = self._logins.pop(key)
        is_token, user, _ = _parse(authorization)  # only the cluster knows a token's principal
        return Caller(login.admin.cluster, "a bearer token" if is_token else f"user {user!r}")

    async def _check(self, key: bytes, authorization: str) -> _Login:
        try:
            if (login := self._logins.get(key)) is None:
                login = self._logins[key] = await self._log_in(authorization)
            else:
                await log_in_again(login.bootstrap, login.admin)
                login.verified_at = self._clock.monotonic()
            return login
        except _REFUSALS:
            await self._end(key)
            raise ApiError(Code.UNAUTHENTICATED, "The cluster rejected the credentials") from None
        finally:
            del self._checks[key]

    async def _log_in(self, authorization: str) -> _Login:
        is_token, user, secret = _parse(authorization)
        for mechanism in self._mechanisms:
            if is_token == (mechanism == "OAUTHBEARER"):
                try:
                    bootstrap, admin = await log_in(self._listeners, mechanism, user, secret)
                except _REFUSALS:
                    continue
                now = self._clock.monotonic()
                return _Login(bootstrap, admin, now, now)
        raise SaslAuthenticationFailed

    async def close_unused(self) -> None:
        """Close the connections of idle logins, and of the oldest beyond the limit."""
        while oldest := next(iter(self._logins.items()), None):
            if len(self._logins) <= MAX_LOGINS and self._clock.monotonic() - oldest[1].used_at < IDLE_SECONDS:
                return
            await self._end(oldest[0])

    async def _end(self, key: bytes) -> None:
        if (login := self._logins.pop(key, None)) is not None:
            await login.admin.cluster.close()  # after `admin.close`, a running request would reconnect

    async def aclose(self) -> None:
        for check in self._checks.values():
            check.cancel()
        await asyncio.gather(*self._checks.values(), return_exceptions=True)
        for key in list(self._logins):
            await self._end(key)
        if self._anonymous is not None:
            await self._anonymous.close()


def _parse(authorization: str) -> tuple[bool, str, str]:
    """Return whether the header holds a token, the user name, and the password or token."""
    scheme, _, value = authorization.partition(" ")
    try:
        if scheme.lower() == "bearer" and value.strip().isprintable() and value.isascii():
            return True, "", value
        user, _, password = base64.b64decode(value.strip(), validate=True).decode().partition(":")
        if scheme.lower() == "basic" and user and password and "\0" not in user + password:
            return False, user, password
    except ValueError:
        pass
    raise ApiError(Code.UNAUTHENTICATED, "Send your Kafka user name and password (Basic), or a token (Bearer)")
