"""What holds for every test: an interrupt reaches the programs that a test starts.

A shell lets its background jobs ignore SIGINT, and what ignores it here would be ignored by every child.
"""

from __future__ import annotations

import signal
import sys

import pytest

pytest_plugins = ["tests.windows.subset"] if sys.platform == "win32" else []

pytest.register_assert_rewrite(
    "tests.client.producer.send_conformance",
    "tests.client.producer.transaction_conformance",
    "tests.engine.conformance",
    "tests.client.share_conformance",
)

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="session", autouse=True)
def isolated_profiles(tmp_path_factory):
    """Keep tests away from the developer's own profiles and the clusters that they name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        patch.delenv("OTTLA_PROFILE", raising=False)
        yield
