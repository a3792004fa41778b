import pytest

TIME_LIMITS = (
    "server.console.pages.records.PROGRESS_SECONDS",
    "server.console.pages.resend.PATIENCE_SECONDS",
    "server.console.pages.selection.SUBJECT_SECONDS",
    "server.console.queries.health.MAX_SECONDS",
    "server.console.queries.lag.TIME_LAG_SECONDS",
    "server.console.queries.outcomes.MAX_SECONDS",
    "toolkit.manage.losses.MAX_SECONDS",
    "toolkit.search.sampling.MAX_SECONDS",
)


@pytest.fixture(autouse=True)
def complete_pages(monkeypatch):
    """Pages leave out what takes a few seconds, which on a busy machine can be anything."""
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.{name}", 60)
