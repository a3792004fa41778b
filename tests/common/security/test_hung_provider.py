"""An identity provider whose response never ends."""

import threading

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Health
from ottla.common.security.sasl.jwks import JWKS_URL, SigningKeys
from ottla.common.security.tls.contexts import client_context
from ottla.testing.clock import ManualClock
from tests.support.polling import wait_until


def test_a_refresh_that_hangs_is_a_warning_until_it_ends(monkeypatch):
    responds, clock, health = threading.Event(), ManualClock(), Health()
    monkeypatch.setattr(SigningKeys, "_fetch", lambda _: responds.wait() and [{"kid": "a"}])
    responds.set()
    keys = SigningKeys(BrokerConfig.from_properties({JWKS_URL: "file:keys.json"}), clock, client_context({}))
    responds.clear()
    clock.advance(86_400)
    keys.keep_fresh(Timers(), health.waits)
    try:
        (problem,) = wait_until(lambda: [health.waits.tick() for _ in range(100)] and health.problems())
    finally:
        responds.set()
    assert (problem.message, problem.is_outage) == (f"a request to {JWKS_URL} has not finished in 60 s", False)
    wait_until(lambda: not health.problems())
