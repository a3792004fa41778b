from contextlib import ExitStack, closing

import pytest

from tests.interop.mirror.commands import Mirror


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start(cleanup):
    """Start a broker, which is stopped after the test."""

    def start_broker(broker):
        cleanup.callback(broker.stop)
        broker.start()
        return broker

    return start_broker


@pytest.fixture
def new_mirror(cleanup, tmp_path_factory):
    """Pair a source with a target. The copier is killed after the test, and its output shown if that failed."""

    def pair(source, target):
        return cleanup.enter_context(closing(Mirror(source, target, tmp_path_factory.mktemp("copier") / "log")))

    return pair
