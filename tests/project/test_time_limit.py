"""The time limit ends a test wherever it hangs, names it, and leaves none of its servers behind."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.pages import ROOT
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux" or not find_spec("uvloop"), reason="needs /proc and uvloop")

TESTS = """
import asyncio, ctypes, pathlib, signal, time
import pytest, uvloop
from tests.support import time_limit
from tests.support.process import launched

pytestmark = pytest.mark.timeout(0.2, func_only=True)

@pytest.fixture(autouse=True)
def server():
    with launched(["sleep", "100"]) as server:
        pathlib.Path(f"{server.process.pid}.pid").touch()
        yield

async def block():
    time.sleep(100)

@pytest.mark.parametrize("run", [uvloop.run, asyncio.run], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("place", ["wait", "callback", "task"])
def test_loop(run, place):
    async def hang():
        if place == "callback":
            asyncio.get_running_loop().call_soon(time.sleep, 100)
        task = asyncio.create_task(block()) if place == "task" else None
        await asyncio.sleep(100)

    run(hang())

@pytest.fixture
def hanging(phase):
    if phase == "setup":
        signal.raise_signal(signal.SIGALRM)  # as when the time is up
    yield
    if phase == "teardown":
        signal.raise_signal(signal.SIGALRM)

@pytest.mark.timeout(60)
@pytest.mark.parametrize("phase", ["setup", "teardown", "none"])
def test_fixture(hanging):
    pass

@pytest.fixture
def no_grace():
    time_limit.GRACE_SECONDS = 0

def test_c_code(no_grace):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    ctypes.PyDLL(None).sleep(100)  # it keeps the GIL

def test_cleanup(no_grace, request):
    request.addfinalizer(lambda: time.sleep(100))
    assert False

@pytest.mark.timeout(60)
def test_next():
    pass
"""


def has_ended(process_id):
    try:
        return ") Z " in Path(f"/proc/{process_id}/stat").read_text()
    except OSError:
        return True


def run_tests(directory, *options):
    (directory / "test_hangs.py").write_text(TESTS)
    plugins = ["-p", "tests.conftest", "-p", "pytest_timeout", "-p", "xdist.plugin"]
    environment = ["env", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1", f"PYTHONPATH={ROOT}:{ROOT / 'src'}"]
    command = [*environment, sys.executable, "-m", "pytest", "--tb=line", *plugins, *options]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=110, check=False)
    servers = [file.stem for file in directory.glob("*.pid")]
    assert servers and done.returncode
    wait_until(lambda: all(map(has_ended, servers)), "the end of the servers")
    return done.stdout + done.stderr


@pytest.mark.slow
def test_a_hang_in_an_event_loop_fails_only_its_test(tmp_path):
    output = run_tests(tmp_path, "-k", "test_loop or test_next")
    assert "6 failed, 1 passed" in output
    assert "FAILED test_hangs.py::test_loop[wait-uvloop]" in output and "Timeout (>0.2s)" in output


@pytest.mark.slow
def test_a_hang_in_a_fixture_does_not_spoil_it_for_later_tests(tmp_path):
    output = run_tests(tmp_path, "-k", "test_fixture")
    assert "2 passed" in output and " 2 errors" in output


@pytest.mark.slow
@pytest.mark.parametrize("test", ["test_c_code", "test_cleanup"])
def test_a_hang_that_no_exception_ends_stops_the_run(tmp_path, test):
    output = run_tests(tmp_path, "-k", test)
    assert f"Timeout: 'test_hangs.py::{test}' did not react" in output
    assert "most recent call first" in output


@pytest.mark.slow
def test_with_xdist_another_worker_continues(tmp_path):
    output = run_tests(tmp_path, "-n", "1", "-k", "test_c_code or test_next")
    assert "FAILED test_hangs.py::test_c_code" in output and "1 failed, 1 passed" in output
