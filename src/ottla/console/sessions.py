"""Logins. Each has its own Kafka connections and cached data, so the broker's ACLs decide all that it sees."""

from __future__ import annotations

import secrets
from collections import Counter
from dataclasses import replace
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.cluster import ClusterSettings
from ottla.client.connection import format_address
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.clock import Clock
from ottla.console.queries.activity import Activity
from ottla.console.settings import ConsoleSettings, LoginListener
from ottla.errors import KafkaError, SaslAuthenticationFailed

IDLE_SECONDS: Final = 3600
LIFETIME_SECONDS: Final = 12 * 3600
MAX_SESSIONS: Final = 200
VERIFY_SECONDS: Final = 5
"""How often the credentials are checked while a page only refreshes itself."""

Login = SaslOAuthBearer | SaslPlain | SaslScram


class Session:
    """One identity's client. Credentials stay in this process's memory; the browser holds only `id`."""

    def __init__(self, bootstrap: str, settings: ClusterSettings, clock: Clock, user: str | None = None) -> None:
        self.id = secrets.token_urlsafe()
        self.csrf_token = secrets.token_urlsafe()
        self.user = user
        self.bootstrap = bootstrap
        self.admin = Admin(bootstrap, cluster=replace(settings, allow_auto_create_topics=False))
        self.activity = Activity(self.admin, clock)
        self.started_at = self.used_at = self.verified_at = clock.monotonic()


class Sessions:
    """The open sessions. `anonymous` serves visitors who have not logged in."""

    def __init__(self, settings: ConsoleSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._by_id: dict[str, Session] = {}
        self.anonymous = Session(settings.bootstrap, settings.cluster, clock)

    async def find(self, session_id: str) -> Session:
        """Return the session of a cookie, or `anonymous`. Closes expired sessions."""
        now = self._clock.monotonic()
        for session in list(self._by_id.values()):
            if now - session.used_at > IDLE_SECONDS or now - session.started_at > LIFETIME_SECONDS:
                await self.end(session)
        found = self._by_id.get(session_id, self.anonymous)
        found.used_at = now
        return found

    async def log_in(self, mechanism: str, user: str, secret: str) -> Session:
        """Open a session if the cluster accepts the credentials. Raises `KafkaError`."""
        login: Login
        if mechanism == "OAUTHBEARER":
            login, user = SaslOAuthBearer(secret.strip), "bearer token"
        else:
            login = SaslPlain(user, secret) if mechanism == "PLAIN" else SaslScram(user, secret, mechanism)
        session = await self._open(mechanism, login, user)
        self._by_id[session.id] = session
        if len(self._by_id) > MAX_SESSIONS:  # evict from the user with the most, so that nobody can displace others
            counts = Counter(one.user for one in self._by_id.values())
            await self.end(min(self._by_id.values(), key=lambda one: (-counts[one.user], one.used_at)))
        return session

    async def _open(self, mechanism: str, login: Login, user: str) -> Session:
        """Use the first listener that accepts the login: each may have its own PLAIN users or identity provider."""
        default = LoginListener(self._settings.bootstrap, self._settings.cluster, [mechanism])
        errors: list[KafkaError] = []
        for bootstrap, base, mechanisms in self._settings.listeners or [default]:
            if mechanism not in mechanisms:
                continue
            settings = replace(base, connection=replace(base.connection, authenticate=login))
            session = Session(bootstrap, settings, self._clock, user)
            try:
                await session.admin.start()
            except BaseException as error:
                await session.admin.close()
                if not isinstance(error, KafkaError):
                    raise
                errors.append(error)
            else:
                return session
        raise errors[0] if errors else SaslAuthenticationFailed(f"no listener offers {mechanism}")

    async def verify(self, session: Session, *, is_refresh: bool) -> None:
        """Log in again, because open connections outlive a deleted user or a changed password. Raises `KafkaError`."""
        now, cluster = self._clock.monotonic(), session.admin.cluster
        if session.user is None or (is_refresh and now - session.verified_at < VERIFY_SECONDS):
            return
        live = [format_address(broker.host, broker.port) for broker in cluster.brokers.values()]
        async with Admin(",".join([*live, session.bootstrap]), cluster=cluster.settings):
            session.verified_at = now

    async def end(self, session: Session) -> None:
        """Forget a login and close its connections."""
        if self._by_id.pop(session.id, None) is not None:
            await session.admin.close()

    async def close(self) -> None:
        """Close all connections."""
        for session in [self.anonymous, *self._by_id.values()]:
            await session.admin.close()
