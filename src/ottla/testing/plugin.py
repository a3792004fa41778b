"""The pytest plugin. Every pytest run loads it, so it imports the broker only when a fixture is used."""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator, Mapping
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from ottla.testing.embedded import EmbeddedBroker

__all__ = ["ottla_broker", "ottla_session_broker"]

_MARKER = "ottla(settings, secure=False)"
_BROKERS: pytest.StashKey[list[EmbeddedBroker]] = pytest.StashKey()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("ottla_settings", "Settings of Ottla's test brokers, one KEY=VALUE per line.", type="linelist")
    parser.addini("ottla_secure", "Whether Ottla's test brokers require TLS and SASL.", type="bool", default=False)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"{_MARKER}: configure the ottla_broker fixture.")


@pytest.fixture
def ottla_broker(request: pytest.FixtureRequest) -> Iterator[EmbeddedBroker]:
    """A new Kafka-compatible broker for this test, configured by `ottla` markers and the ini file.

    Yields:
        The running broker.
    """
    with _new_broker(request.config, list(request.node.iter_markers("ottla"))) as broker:
        request.node.stash[_BROKERS] = [broker]  # `funcargs` lacks it if a dependent fixture fails
        yield broker
        del request.node.stash[_BROKERS]


@pytest.fixture(scope="session")
def ottla_session_broker(request: pytest.FixtureRequest) -> Iterator[EmbeddedBroker]:
    """One broker for the session or xdist worker, configured by the ini file. It keeps its state until `reset()`.

    Yields:
        The running broker.
    """
    with _new_broker(request.config, []) as broker:
        yield broker


def _new_broker(config: pytest.Config, markers: list[pytest.Mark]) -> EmbeddedBroker:
    from ottla.config.broker_config import parse_overrides
    from ottla.testing.embedded import EmbeddedBroker

    settings: dict[str, object] = {**parse_overrides(config.getini("ottla_settings"))}
    secure = config.getini("ottla_secure")
    for marker in reversed(markers):  # the closest one wins
        options = dict(marker.kwargs)
        secure = options.pop("secure", secure)
        mappings = [*marker.args, options.pop("settings", {})]
        if options or not all(isinstance(mapping, Mapping) for mapping in mappings):
            pytest.fail(f'invalid marker: expected {_MARKER}, as in ottla({{"num.partitions": 3}})', pytrace=False)
        for mapping in mappings:
            settings.update(mapping)
    return EmbeddedBroker(settings, secure=secure)


def pytest_runtest_setup(item: pytest.Item) -> None:
    fixtures = getattr(item, "fixturenames", ())
    if "ottla_session_broker" in fixtures and "ottla_broker" not in fixtures and item.get_closest_marker("ottla"):
        pytest.fail("a marker cannot configure the shared ottla_session_broker; use the ini file", pytrace=False)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the state of a failed test's brokers to its report, including those from the user's own fixtures."""
    report = (yield).get_result()
    if report.failed and report.when != "teardown" and "ottla.testing.embedded" in sys.modules:
        from ottla.testing.embedded import EmbeddedBroker

        values = [*item.stash.get(_BROKERS, []), *getattr(item, "funcargs", {}).values()]
        for broker in dict.fromkeys(value for value in values if issubclass(type(value), EmbeddedBroker)):
            report.sections.append(("Ottla broker", broker.report()))
