"""Logins. Each has its own Kafka connections and cached data, so the broker's ACLs decide all that it sees."""

from __future__ import annotations

import secrets
from collections import Counter
from dataclasses import replace
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.cluster import ClusterSettings
from ottla.client.security.sasl import SaslOAuthBearer, SaslPlain, SaslScram
from ottla.clock import Clock
from ottla.console.queries.activity import Activity
from ottla.console.settings import ConsoleSettings

IDLE_SECONDS: Final = 3600
LIFETIME_SECONDS: Final = 12 * 3600
MAX_SESSIONS: Final = 200


class Session:
    """One identity's client. Credentials stay in this process's memory; the browser holds only `id`."""

    def __init__(self, bootstrap: str, settings: ClusterSettings, clock: Clock, user: str | None = None) -> None:
        self.id = secrets.token_urlsafe()
        self.csrf_token = secrets.token_urlsafe()
        self.user = user
        self.admin = Admin(bootstrap, cluster=replace(settings, allow_auto_create_topics=False))
        self.activity = Activity(self.admin, clock)
        self.started_at = self.used_at = clock.monotonic()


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
        login: SaslOAuthBearer | SaslPlain | SaslScram
        if mechanism == "OAUTHBEARER":
            login, user = SaslOAuthBearer(secret.strip), "bearer token"
        else:
            login = SaslPlain(user, secret) if mechanism == "PLAIN" else SaslScram(user, secret, mechanism)
        base = self._settings.cluster
        settings = replace(base, connection=replace(base.connection, authenticate=login))
        session = Session(self._settings.bootstrap, settings, self._clock, user)
        try:
            await session.admin.start()
        except BaseException:
            await session.admin.close()
            raise
        self._by_id[session.id] = session
        if len(self._by_id) > MAX_SESSIONS:  # evict from the user with the most, so that nobody can displace others
            counts = Counter(one.user for one in self._by_id.values())
            await self.end(min(self._by_id.values(), key=lambda one: (-counts[one.user], one.used_at)))
        return session

    async def end(self, session: Session) -> None:
        """Forget a login and close its connections."""
        if self._by_id.pop(session.id, None) is not None:
            await session.admin.close()

    async def close(self) -> None:
        """Close all connections."""
        for session in [self.anonymous, *self._by_id.values()]:
            await session.admin.close()
