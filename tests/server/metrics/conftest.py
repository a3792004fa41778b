import pytest


@pytest.fixture(autouse=True)
def complete_scrapes(monkeypatch):
    """A scrape leaves out what takes a few seconds, which on a busy machine can be anything."""
    monkeypatch.setattr("ottla.server.metrics.groups.SHARE_STATE_SECONDS", 60)
    monkeypatch.setattr("ottla.server.metrics.lag.LOOKUP_SECONDS", 60)
