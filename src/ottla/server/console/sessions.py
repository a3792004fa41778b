"""Logins. Each has its own Kafka connections and cached data, so the broker's ACLs decide all that it sees."""

import asyncio
import math
import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.common.clock import Clock
from ottla.errors import SaslAuthenticationFailed
from ottla.server.console.cursors import Cursors
from ottla.server.console.queries.activity import Activity
from ottla.server.console.queries.health import HealthWatch
from ottla.server.console.resending import Resender, ResendLog, Resends
from ottla.server.console.settings import ConsoleSettings
from ottla.server.web.logins import LoginListener, log_in, log_in_again
from ottla.toolkit.manage.permissions import Forbidden, forbidden_on_cluster

IDLE_SECONDS: Final = 3600
LIFETIME_SECONDS: Final = 12 * 3600
MAX_SESSIONS: Final = 200
VERIFY_SECONDS: Final = 5
"""How often the credentials are checked while a page only refreshes itself."""
WORK_VERIFY_SECONDS: Final = 1
"""How often they are checked during a resend or a download."""
PERMISSIONS_SECONDS: Final = 60
"""How often the permissions on the cluster are read for the sidebar. Apache Kafka may log each reading as a denial."""
PERMISSIONS_WAIT_SECONDS: Final = 2.0
"""How long a page waits for them. During an outage, it must still show the brokers' problems."""


class VisitorSession:
    """One identity's client. Credentials stay in this process's memory; the browser holds only `id`."""

    def __init__(self, bootstrap: str, admin: Admin, clock: Clock, log: ResendLog, user: str | None = None) -> None:
        self.id = secrets.token_urlsafe()
        self.csrf_token = secrets.token_urlsafe()
        self.user = user
        self.bootstrap = bootstrap
        self.admin = admin
        self.activity = Activity(self.admin, clock)
        self.health = HealthWatch(self.admin, clock)
        self.resends = Resends(Resender(bootstrap, admin, user, self.allow_work, log))
        self.has_ended = False
        self.used_at = self._started_at = self._verified_at = clock.monotonic()
        self._clock = clock
        self._forbidden: Forbidden = frozenset()
        self._forbidden_at = -math.inf

    @property
    def has_expired(self) -> bool:
        now = self._clock.monotonic()
        return now - self.used_at > IDLE_SECONDS or now - self._started_at > LIFETIME_SECONDS

    async def verify(self, max_age_seconds: float) -> None:
        """Log in again, because open connections outlive a changed password. Raises `KafkaError`."""
        if self.has_ended or (self.user is not None and self.has_expired):
            raise SaslAuthenticationFailed("the login has ended")
        now = self._clock.monotonic()
        if self.user is not None and now - self._verified_at >= max_age_seconds:
            await log_in_again(self.bootstrap, self.admin)
            self._verified_at = now

    async def forbidden_on_cluster(self, max_age_seconds: float) -> Forbidden:
        """Return what this identity may not do on the cluster, as far as a broker has reported it."""
        now = self._clock.monotonic()
        if now - self._forbidden_at >= max_age_seconds:
            self._forbidden_at = now
            with suppress(TimeoutError):
                async with asyncio.timeout(PERMISSIONS_WAIT_SECONDS):
                    self._forbidden = await forbidden_on_cluster(self.admin)
        return self._forbidden

    async def allow_work(self) -> None:
        """Raise `KafkaError` if the login has ended. Long work calls this often, since its page may be closed."""
        await self.verify(WORK_VERIFY_SECONDS)
        self.used_at = self._clock.monotonic()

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
        self._closing: set[asyncio.Task[None]] = set()
        self._resend_log = ResendLog()
        self.anonymous = VisitorSession(settings.bootstrap, admin, clock, self._resend_log)
        self.cursors = Cursors()

    def find(self, session_id: str) -> VisitorSession:
        """Return the session of a cookie, or `anonymous`. Ends expired sessions."""
        for session in list(self._by_id.values()):
            if session.has_expired:
                self.end(session)
        found = self._by_id.get(session_id, self.anonymous)
        found.used_at = self._clock.monotonic()
        return found

    async def log_in(self, mechanism: str, user: str, secret: str) -> VisitorSession:
        """Open a session if the cluster accepts the credentials. Raises `KafkaError`."""
        default = LoginListener(self._settings.bootstrap, self._settings.cluster, [mechanism])
        listeners = self._settings.listeners or [default]
        # An operator must be able to log in during an outage, to read what is wrong.
        bootstrap, admin = await log_in(listeners, mechanism, user, secret, loads_metadata=False)
        name = "bearer token" if mechanism == "OAUTHBEARER" else user
        session = VisitorSession(bootstrap, admin, self._clock, self._resend_log, name)
        self._by_id[session.id] = session
        if len(self._by_id) > MAX_SESSIONS:  # evict from the user with the most, so that nobody can displace others
            counts = Counter(one.user for one in self._by_id.values())
            self.end(min(self._by_id.values(), key=lambda one: (-counts[one.user], one.used_at)))
        return session

    def end(self, session: VisitorSession) -> None:
        """Forget a login. Its connections close in the background, once its resends have stopped."""
        if self._by_id.pop(session.id, None) is not None:
            self._start_closing(session)

    async def close(self) -> None:
        """Close all connections."""
        for session in [self.anonymous, *self._by_id.values()]:
            self._start_closing(session)
        await asyncio.gather(*self._closing)

    def _start_closing(self, session: VisitorSession) -> None:
        session.has_ended = True
        task = asyncio.create_task(session.close())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
