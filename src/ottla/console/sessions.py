"""Logins. Each has its own Kafka connections and cached data, so the broker's ACLs decide all that it sees."""

import secrets
from collections import Counter
from dataclasses import replace
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.clock import Clock
from ottla.console.cursors import Cursors
from ottla.console.queries.activity import Activity
from ottla.console.queries.health import HealthWatch
from ottla.console.resending import Resends
from ottla.console.settings import ConsoleSettings
from ottla.web.logins import LoginListener, log_in, log_in_again

IDLE_SECONDS: Final = 3600
LIFETIME_SECONDS: Final = 12 * 3600
MAX_SESSIONS: Final = 200
VERIFY_SECONDS: Final = 5
"""How often the credentials are checked while a page only refreshes itself."""


class VisitorSession:
    """One identity's client. Credentials stay in this process's memory; the browser holds only `id`."""

    def __init__(self, bootstrap: str, admin: Admin, clock: Clock, user: str | None = None) -> None:
        self.id = secrets.token_urlsafe()
        self.csrf_token = secrets.token_urlsafe()
        self.user = user
        self.bootstrap = bootstrap
        self.admin = admin
        self.activity = Activity(self.admin, clock)
        self.health = HealthWatch(self.admin, clock)
        self.resends = Resends(bootstrap, admin)
        self.started_at = self.used_at = self.verified_at = clock.monotonic()

    async def close(self) -> None:
        await self.resends.close()
        await self.admin.close()


class Sessions:
    """The open sessions. `anonymous` serves visitors who have not logged in."""

    def __init__(self, settings: ConsoleSettings, clock: Clock) -> None:
        self._settings = settings
        self._clock = clock
        self._by_id: dict[str, VisitorSession] = {}
        admin = Admin(settings.bootstrap, cluster=replace(settings.cluster, allow_auto_create_topics=False))
        self.anonymous = VisitorSession(settings.bootstrap, admin, clock)
        self.cursors = Cursors()

    async def find(self, session_id: str) -> VisitorSession:
        """Return the session of a cookie, or `anonymous`. Closes expired sessions."""
        now = self._clock.monotonic()
        for session in list(self._by_id.values()):
            if now - session.used_at > IDLE_SECONDS or now - session.started_at > LIFETIME_SECONDS:
                await self.end(session)
        found = self._by_id.get(session_id, self.anonymous)
        found.used_at = now
        return found

    async def log_in(self, mechanism: str, user: str, secret: str) -> VisitorSession:
        """Open a session if the cluster accepts the credentials. Raises `KafkaError`."""
        default = LoginListener(self._settings.bootstrap, self._settings.cluster, [mechanism])
        listeners = self._settings.listeners or [default]
        # An operator must be able to log in during an outage, to read what is wrong.
        bootstrap, admin = await log_in(listeners, mechanism, user, secret, loads_metadata=False)
        session = VisitorSession(bootstrap, admin, self._clock, "bearer token" if mechanism == "OAUTHBEARER" else user)
        self._by_id[session.id] = session
        if len(self._by_id) > MAX_SESSIONS:  # evict from the user with the most, so that nobody can displace others
            counts = Counter(one.user for one in self._by_id.values())
            await self.end(min(self._by_id.values(), key=lambda one: (-counts[one.user], one.used_at)))
        return session

    async def verify(self, session: VisitorSession, *, is_refresh: bool) -> None:
        """Log in again, because open connections outlive a changed password. Raises `KafkaError`."""
        now = self._clock.monotonic()
        if session.user is None or (is_refresh and now - session.verified_at < VERIFY_SECONDS):
            return
        await log_in_again(session.bootstrap, session.admin)
        session.verified_at = now

    async def end(self, session: VisitorSession) -> None:
        """Forget a login and close its connections."""
        if self._by_id.pop(session.id, None) is not None:
            await session.close()

    async def close(self) -> None:
        """Close all connections."""
        for session in [self.anonymous, *self._by_id.values()]:
            await session.close()
