"""A pytest plugin with which `make coverage` also measures the brokers that tests start as child processes."""

import signal
import subprocess
import sys
from contextlib import suppress

import pytest

SECONDS_TO_SAVE = 5


def pytest_runtest_setup(item):
    if item.name == "test_startup_imports_no_unneeded_modules":
        pytest.skip("coverage.py imports those modules itself")


@pytest.fixture(scope="session", autouse=True)
def measured_children():
    from ottla.testing.process import parent
    from tests.support.process import ServerProcess

    kill = ServerProcess.kill

    def save_and_kill(server):
        if server.process.args[0] == sys.executable:
            server.process.send_signal(signal.SIGXCPU)  # see sitecustomize.py
            with suppress(subprocess.TimeoutExpired):  # the test may have frozen the process
                server.process.wait(SECONDS_TO_SAVE)
        kill(server)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ServerProcess, "kill", save_and_kill)
        # The test broker's process runs with -S, which would keep coverage.py out.
        patch.setattr(parent, "_ARGUMENTS", [word for word in parent._ARGUMENTS if word != "-S"])
        yield
