import pytest

from tests.server.console.support import TIME_LIMITS


@pytest.fixture(autouse=True)
def complete_pages(monkeypatch):
    """Pages leave out what takes a few seconds, which on a busy machine can be anything."""
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.{name}", 60)
