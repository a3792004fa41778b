import pytest

TIME_LIMITS = (
    "pages.records.PROGRESS_SECONDS",
    "pages.resend.PATIENCE_SECONDS",
    "pages.selection.SUBJECT_SECONDS",
    "queries.lag.TIME_LAG_SECONDS",
    "queries.outcomes.MAX_SECONDS",
    "queries.sampling.MAX_SECONDS",
)


@pytest.fixture(autouse=True)
def complete_pages(monkeypatch):
    """Pages leave out what takes a few seconds, which on a busy machine can be anything."""
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.console.{name}", 60)
