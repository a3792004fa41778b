"""Fixtures: a shared broker for the suite, fresh brokers for tests that stop theirs, a topic name for each test."""

import os
import re
from collections.abc import Callable, Generator, Iterator
from unittest.mock import patch

import pytest

from tests.interop.brokers import Broker, BrokerProcess, make_broker
from tests.interop.clients import CLIENTS, Client
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.services import Postgres, isolated_seaweedfs
from tests.support.needs import PROGRAMS, add_needs

LOG_SHOWN = 8000


def pytest_itemcollected(item: pytest.Item) -> None:
    """These tests share their brokers and JVMs, and any of them can run on a cluster. So each gets every need."""
    add_needs(item, *PROGRAMS)


@pytest.fixture(scope="package", autouse=True)
def patient_requests() -> Iterator[None]:
    """A Kafka that has just started on a busy machine can take more than the usual 10 s to respond."""
    with patch("tests.support.wire.SECONDS", 60):
        yield


@pytest.fixture(scope="session")
def new_broker() -> Iterator[Callable[..., Broker]]:
    """`make_broker`; with `OTTLA_INTEROP_BROKER=cluster` it makes three brokers on PostgreSQL and SeaweedFS."""
    if os.environ.get("OTTLA_INTEROP_BROKER") != "cluster":
        yield make_broker
        return
    with Postgres() as postgres, isolated_seaweedfs() as seaweedfs:
        yield lambda folder, *settings: Cluster(
            folder,
            {"ottla.cluster.database": postgres.create_database(), "ottla.cluster.store": seaweedfs.create_store()},
            *settings,
        )


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory, new_broker: Callable[..., Broker]) -> Iterator[Broker]:
    """One broker for all tests; it may be restarted, its data stays."""
    started = new_broker(tmp_path_factory.mktemp("broker"), "group.initial.rebalance.delay.ms=0")
    started.start()
    yield started
    started.stop()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Show with a failed test what the brokers that it used had to say."""
    report = yield
    if report.failed and isinstance(item, pytest.Function):
        for used in item.funcargs.values():
            if isinstance(used, BrokerProcess | Cluster):
                report.sections.append((f"log of the broker at {used.address}", used.printed[-LOG_SHOWN:]))
    return report


@pytest.fixture
def start_broker(
    tmp_path_factory: pytest.TempPathFactory, new_broker: Callable[..., Broker]
) -> Iterator[Callable[..., Broker]]:
    """Start brokers of one's own, with settings."""
    started: list[Broker] = []

    def start(*settings: str) -> Broker:
        broker = new_broker(tmp_path_factory.mktemp("broker"), *settings)
        started.append(broker)
        broker.start()
        return broker

    yield start
    for broker in started:
        broker.stop()


@pytest.fixture(params=CLIENTS, ids=lambda kind: kind.name)
def client(request: pytest.FixtureRequest, broker: Broker) -> Client:
    """Each client in turn, on the shared broker."""
    kind: type[Client] = request.param
    return kind(broker.address)


@pytest.fixture
def topic(request: pytest.FixtureRequest) -> str:
    """A topic name that no other test has, legal for Kafka."""
    return re.sub(r"[^a-zA-Z0-9._-]+", "-", request.node.name).strip("-")[:200]
