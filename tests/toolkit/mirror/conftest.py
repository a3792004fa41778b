import pytest

from ottla.testing import EmbeddedBroker
from ottla.toolkit.mirror import copier, pump
from tests.cli.harness import Ottla
from tests.toolkit.mirror.harness import UNVERIFIED, Pair


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    """The copier is a client, whose waits take real time."""
    monkeypatch.setattr(copier, "TICK_SECONDS", 0.005)
    for name in ("RETRY_SECONDS", "SURVEY_SECONDS", "SETTINGS_SECONDS"):
        monkeypatch.setattr(copier, name, 0.03)
    monkeypatch.setattr(pump, "MAX_WAIT_MS", 10)
    monkeypatch.setattr(pump, "LINGER_SECONDS", 0.005)
    monkeypatch.setattr(pump, "REPORT_SECONDS", 0.03)
    monkeypatch.setattr("ottla.toolkit.mirror.status.CATCH_UP_SECONDS", 0)
    monkeypatch.setattr("ottla.toolkit.mirror.side.PROBE_WAIT_MS", 10)
    monkeypatch.setattr("ottla.cli.commands.mirror.LOST_SOURCE_SECONDS", 90)  # a slow source must not count as lost


@pytest.fixture
def ottla(capsys, monkeypatch):
    return Ottla(capsys, monkeypatch)


@pytest.fixture
def pair(ottla):
    with EmbeddedBroker(UNVERIFIED) as source, EmbeddedBroker() as target:
        yield Pair(source, target, ottla)


@pytest.fixture
def orders(pair):
    """A pair whose source has the topic `orders`, with one partition and the records a, b and c."""
    pair.source.create_topic("orders", 1)
    for value in "abc":
        pair.source.produce("orders", value)
    return pair
