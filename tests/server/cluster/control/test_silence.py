"""When a silent lease is fenced. `simulation/` checks that no healthy one is."""

from itertools import count

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.server.cluster.control.silence import Beat, Silence
from ottla.server.cluster.limits import Limits


@pytest.mark.parametrize(
    ("lease_ms", "follows_outage", "seconds"),
    [(3000, False, 3), (3000, True, 6.5), (10_000, False, 10), (10_000, True, 10)],
)
def test_after_an_outage_the_peers_get_the_time_to_connect_again(lease_ms, follows_outage, seconds):
    silence, beat = Silence(Limits.for_lease(lease_ms)), Beat("peer", 7, lease_ms)
    silence.find_overdue([beat], 0)
    if follows_outage:
        silence.note_outage()

    def is_overdue(now):
        silence.note_own_renewal(now)
        return silence.find_overdue([beat], now)

    assert next(filter(is_overdue, count(0.125, 0.125))) == seconds


def test_the_default_lease_shortens_only_its_own_limits():
    default = Limits.for_lease(BrokerConfig.from_properties({}).integer("ottla.cluster.lease.ms"))
    longer = Limits.for_lease(10_000)
    shorter = {name for name in Limits.__dataclass_fields__ if getattr(default, name) != getattr(longer, name)}
    own = ("lease", "serving", "renewal", "watch", "counting", "lease_query", "grace")
    assert shorter == {f"{name}_seconds" for name in own}
    assert (default.lease_seconds, default.lease_query_seconds) == (3, 1.5)
