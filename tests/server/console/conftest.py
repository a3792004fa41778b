import pytest

TIME_LIMITS = (
    "console.pages.records.PROGRESS_SECONDS",
    "console.pages.resend.PATIENCE_SECONDS",
    "console.pages.selection.SUBJECT_SECONDS",
    "console.queries.health.MAX_SECONDS",
    "console.queries.lag.TIME_LAG_SECONDS",
    "console.queries.outcomes.MAX_SECONDS",
    "client.admin.losses.MAX_SECONDS",
    "search.sampling.MAX_SECONDS",
)


@pytest.fixture(autouse=True)
def complete_pages(monkeypatch):
    """Pages leave out what takes a few seconds, which on a busy machine can be anything."""
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.{name}", 60)
