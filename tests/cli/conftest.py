"""A broker for each module, and `ottla` commands that use it."""

from collections.abc import Iterator

import pytest

from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    # Under Wine, creating 50 partitions for the first group can take the 5 s that a command waits.
    with broker_in_thread({"auto.create.topics.enable": "false", "offsets.topic.num.partitions": "1"}) as running:
        yield running.address


@pytest.fixture
def ottla(address: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Ottla:
    monkeypatch.setenv("OTTLA_BOOTSTRAP", address)
    return Ottla(capsys, monkeypatch)
