"""Keep every test independent of the shell that starts it, the developer's profiles and the machine's load."""

import gc
import logging
import signal
import sys
from contextlib import ExitStack
from importlib.util import find_spec

import pytest

pytest_plugins = ["tests.support.needs", "tests.support.parts", "tests.support.seeds"]
if sys.platform == "win32":
    pytest_plugins.append("tests.windows.subset")

pytest.register_assert_rewrite(
    "tests.client.producer.send_conformance",
    "tests.client.producer.transaction_conformance",
    "tests.server.engines.conformance",
    "tests.client.share_conformance",
)

# A shell's background jobs ignore SIGINT, and every program that a test starts would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

if find_spec("hypothesis"):  # the tests of a wheel run without it
    from hypothesis import HealthCheck, settings

    settings.register_profile("untimed", settings(), deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.load_profile("untimed")

# Stalls are measured in real time, so a busy machine can add their warning to any test's log.
STALL_LOGGER = logging.getLogger("ottla.server.broker.runtime.stalls")
STALL_LOGGER.disabled = True


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    """Fail a test that hangs. In pyproject.toml, the limit would stop a user's test here that lacks pytest-timeout."""
    if getattr(config.option, "timeout", 0) is None:
        config.option.timeout = 120
    if hasattr(config.option, "timeout") and sys.platform != "win32":  # there, pytest-timeout ends the process itself
        from tests.support.time_limit import TimeLimit

        config.pluginmanager.register(TimeLimit())


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Exclude the collected tests from garbage collection, where they cost half a second in each full pass."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.fixture(scope="module", autouse=True)
def small_heap():
    """Exclude what earlier modules have imported or cached from garbage collection, as for the collected tests.

    Each use of `caplog` makes a full collection, and those would otherwise take a sixth of a test process's time.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture
def caplog(caplog):
    """Keep earlier tests out of this test's log. asyncio logs a future's unseen exception when it is collected."""
    gc.collect()
    return caplog


@pytest.fixture
def stall_warnings(monkeypatch):
    """Let brokers in this process log their stalls."""
    monkeypatch.setattr(STALL_LOGGER, "disabled", False)


@pytest.fixture
def tiny_caps(monkeypatch):
    """Let brokers in this process accept a size cap of a few bytes."""
    monkeypatch.setattr("ottla.common.config.validators.PLAUSIBLE_LIMIT_BYTES", 0)


@pytest.fixture
def kafka_python_sockets(monkeypatch):
    """Closing a kafka-python 3.0 client can leak a socket, whose warning would fail whichever test collects it."""
    from kafka.net.inet import KafkaNetSocket

    create = KafkaNetSocket.socket
    with ExitStack() as sockets:
        monkeypatch.setattr(KafkaNetSocket, "socket", lambda *arguments: sockets.enter_context(create(*arguments)))
        yield


@pytest.fixture(scope="session", autouse=True)
def isolated_profiles(tmp_path_factory):
    """Keep tests away from the developer's own profiles and the clusters that they name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.delenv("OTTLA_PROFILE", raising=False)
        yield
