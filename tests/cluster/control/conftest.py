import math

import pytest

from tests.cluster.control.harness import Nodes


@pytest.fixture
def frequent_checks(monkeypatch):
    monkeypatch.setattr("ottla.cluster.control.monitor.MAX_INTERVAL_SECONDS", 0.1)
    monkeypatch.setattr("ottla.cluster.control.leases.RENEW_EVERY", 0.002)
    monkeypatch.setattr("ottla.cluster.control.leases.WATCH_EVERY", 0.002)


@pytest.fixture
def nodes(tmp_path, postgres, cluster_settings, caplog, request, monkeypatch):
    # These brokers have a long lease only to outlast a busy machine, so it must not stretch their other limits.
    monkeypatch.setattr("ottla.cluster.database.DEFAULT_LEASE_MS", math.inf)
    yield Nodes(tmp_path, postgres, cluster_settings)
    if not request.node.get_closest_marker("xfail"):
        logged = [record.exc_info[1] for record in caplog.get_records("call") if record.exc_info]
        # asyncpg leaves a ConnectionError unretrieved if it is cancelled while it connects.
        assert not [error for error in logged if not isinstance(error, ConnectionError)]
