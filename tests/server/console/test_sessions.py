"""Logins expire."""

import asyncio

from ottla.client import ClientProperties
from ottla.server.console.sessions import IDLE_SECONDS, LIFETIME_SECONDS, Sessions
from ottla.server.console.settings import ConsoleSettings
from ottla.testing import EmbeddedBroker
from ottla.testing.clock import ManualClock


def test_sessions_end_when_idle_or_old():
    async def check(broker):
        clock, config = ManualClock(), broker.client_config()
        sessions = Sessions(ConsoleSettings(broker.address, ClientProperties(config).cluster_settings()), clock)
        login = [config[f"sasl.{name}"] for name in ("mechanism", "username", "password")]
        idle, busy = await sessions.log_in(*login), await sessions.log_in(*login)
        for _ in range(LIFETIME_SECONDS // IDLE_SECONDS):
            clock.advance(IDLE_SECONDS - 1)
            assert sessions.find(busy.id) is busy
        assert sessions.find(idle.id) is sessions.anonymous
        clock.advance(60)
        assert sessions.find(busy.id) is sessions.anonymous
        await sessions.close()

    with EmbeddedBroker(secure=True) as broker:
        asyncio.run(check(broker))
