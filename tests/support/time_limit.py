"""A pytest plugin that makes pytest-timeout's limit end every hang.

pytest-timeout raises an ordinary failure from a signal handler. An event loop logs that or stores it in a task, and
goes on; but it lets `SystemExit` pass. So the failure is raised as one, and the test cleans up as usual.

No handler runs during a call into C, and pytest-timeout stops its timer at a failure, although the cleanup may hang
too. For these cases, another process watches the time: see `watchdog.py`.
"""

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from pytest_timeout import is_debugging

GRACE_SECONDS = 5
"""A test has this long, and a quarter of its limit, to clean up before the watchdog ends the process."""


class TimeLimitExceeded(pytest.fail.Exception, SystemExit):
    """Also a failure, because pytest finalizes no fixture after any other `BaseException` from one."""


class TimeLimit:
    def __init__(self):
        command = [sys.executable, "-I", "-S", Path(__file__).with_name("watchdog.py")]
        self._watchdog = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0, start_new_session=True
        )

    @pytest.hookimpl(wrapper=True)
    def pytest_timeout_set_timer(self, item, settings):
        result = yield
        fail = signal.getsignal(signal.SIGALRM)

        def fail_through_event_loops(number, frame):
            __tracebackhide__ = True
            try:
                fail(number, frame)
            except pytest.fail.Exception as failure:
                raise TimeLimitExceeded(failure.msg) from None

        if settings.method == "signal" and callable(fail):
            signal.signal(signal.SIGALRM, fail_through_event_loops)
        if not is_debugging():
            self._watch(settings.timeout * 1.25 + GRACE_SECONDS, item.nodeid)
        return result

    def pytest_runtest_logfinish(self):
        self._watch(0)

    def pytest_enter_pdb(self):
        self._watch(0)

    def pytest_unconfigure(self):
        with self._watchdog:
            self._watchdog.kill()

    def _watch(self, seconds, test=""):
        self._watchdog.stdin.write(f"{seconds} {test!a}\n".encode())
