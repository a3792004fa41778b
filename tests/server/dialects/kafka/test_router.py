"""The table of served APIs holds together."""

from pathlib import Path
from types import ModuleType

import pytest

from ottla.common.protocol.apis import API, ApiKey
from ottla.server.dialects.kafka.dialect import IMPORT_AFTER_SECONDS, KafkaDialect
from ottla.server.dialects.kafka.router import Router
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from tests.server.dialects.kafka.handlers.harness import HandlerHarness


def test_every_handler_in_the_table_exists_and_matches_its_api() -> None:
    """Handlers are named and imported late, so nothing but this would notice a name that is wrong."""
    served = Router().served()

    assert served.keys() == SERVED_APIS.keys()
    assert all(route.request is API[key].request and callable(route.handle) for key, route in served.items())


def test_all_handlers_are_imported_some_time_after_startup(tmp_path: Path) -> None:
    harness = HandlerHarness(tmp_path)
    dialect = KafkaDialect(harness.broker)
    timers, now = harness.broker.timers, harness.broker.clock.monotonic()

    timers.run_due(now + IMPORT_AFTER_SECONDS / 2)
    known_before = set(dialect.router.known)
    while not SERVED_APIS.keys() <= dialect.router.known.keys():
        deadline = timers.next_deadline()
        assert deadline is not None
        timers.run_due(deadline)

    assert known_before == {ApiKey.API_VERSIONS}
    assert dialect.router.known.keys() == SERVED_APIS.keys()


@pytest.mark.parametrize("error", [OSError("no descriptor is left"), ImportError("no shared object can be opened")])
def test_a_handler_that_cannot_be_imported_now_is_imported_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    harness = HandlerHarness(tmp_path)
    dialect = KafkaDialect(harness.broker)
    timers = harness.broker.timers

    def fail(name: str) -> ModuleType:
        raise error

    with monkeypatch.context() as patch:
        patch.setattr("ottla.server.dialects.kafka.router.import_module", fail)
        timers.run_due(harness.broker.clock.monotonic() + IMPORT_AFTER_SECONDS)
    assert dialect.router.known.keys() == {ApiKey.API_VERSIONS}

    deadline = timers.next_deadline()
    assert deadline is not None
    timers.run_due(deadline)
    assert len(dialect.router.known) == 2
