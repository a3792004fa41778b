"""Brokers and other servers as child processes, for tests and benchmarks."""

import os
import re
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.polling import wait_until

OTTLA = (sys.executable, "-m", "ottla.cli.main")
READY = "ottla ready on "
SECONDS = 20.0

if sys.platform == "win32":
    from ottla.common.system.win32 import interpreter
    from tests.support.windows import press

    KILL, TERM = signal.SIGTERM, signal.SIGBREAK

    def _start(arguments, env=None, **options):
        if arguments[0] == sys.executable:  # signals must reach the interpreter, not its launcher
            arguments[0], env = interpreter(os.environ if env is None else env)
        return subprocess.Popen(arguments, env=env, **options)

    def _signal(process, number):
        process.kill() if number == KILL else press(process, number)

else:
    KILL, TERM = signal.SIGKILL, signal.SIGTERM
    _start = partial(subprocess.Popen, process_group=0)

    def _signal(process, number):
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)


def without_stalls(output: str) -> str:
    """Remove the stall warnings from a broker's text or JSON log: a busy machine causes them at random."""
    return re.sub(r"(?m)^.* stalled all clients for \d+ ms .*\n?", "", output)


class ServerProcess:
    """A program in its own process group, with its output in `log`. Leaving the block kills what is left of it.

    Other arguments are those of `subprocess.Popen`.
    """

    def __init__(self, arguments, log: Path, **options):
        self.log = log
        self.address = None
        with log.open("ab") as output:
            self._log_start = output.tell()
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            self.process = _start([str(word) for word in arguments], **streams | options)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    @property
    def output(self) -> str:
        """The output of this process, without that of earlier ones in the same file."""
        return self.log.read_bytes()[self._log_start :].decode(errors="replace")

    @property
    def printed(self) -> str:
        """`output` without stall warnings, for assertions."""
        return without_stalls(self.output)

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    def check_running(self) -> None:
        assert self.is_running, f"{self.process.args[0]} exited with {self.process.returncode}:\n{self.output}"

    def wait_until(self, condition, what="startup", **options):
        """Like `polling.wait_until`, but fail with the output as soon as the process exits."""

        def attempt():
            self.check_running()
            return condition()

        return wait_until(attempt, lambda: f"{what}\n{self.output}", **options)

    def wait_for_output(self, pattern: str) -> re.Match:
        return self.wait_until(lambda: re.search(pattern, self.printed, re.MULTILINE), f"output matching {pattern}")

    def wait_until_ready(self) -> str:
        """Wait for the ready line of `ottla serve`, and return its address."""
        self.address = self.wait_for_output(rf"^{READY}(.+)\n")[1]
        return self.address

    def stop(self, number=TERM, seconds=60) -> int:
        """Signal the process group and return the exit status. Fails if the process has to be killed."""
        if self.is_running:
            _signal(self.process, number)
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"still running {seconds} s after {number.name}:\n{self.output}") from None

    def kill(self) -> None:
        self.stop(KILL, seconds=None)


def command(directory, *settings, listen="127.0.0.1:0", program=OTTLA) -> list[str]:
    """Return the command line of a broker on a data directory."""
    flags = [text for setting in settings for text in ("-o", setting)]
    return [*map(str, program), "serve", "--data", str(directory), "--listen", listen, *flags]


@contextmanager
def launched(arguments, **options):
    """Yield a `ServerProcess` with a temporary log, which pytest shows if the block fails."""
    # On Windows, the log cannot be deleted until the last grandchild has exited.
    with (
        TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        ServerProcess(arguments, Path(folder, "log"), **options) as server,
    ):
        try:
            yield server
        except Exception:
            print(server.output, file=sys.stderr)
            raise


@contextmanager
def serving(arguments, **options):
    """Run any command line that starts a broker, and yield the process once it is ready."""
    with launched(arguments, **options) as broker:
        broker.wait_until_ready()
        yield broker


def started(directory, *settings, listen="127.0.0.1:0", **options):
    """`serving` for a broker on a data directory."""
    return serving(command(directory, *settings, listen=listen), **options)


def refused(arguments, environment=None, *, seconds=SECONDS) -> tuple[int, str]:
    """Run a broker that must not start; return its exit status and standard error."""
    done = subprocess.run(
        arguments,
        capture_output=True,
        text=True,
        timeout=seconds,
        check=False,
        env={**os.environ, **(environment or {})},
    )
    assert READY not in done.stdout
    return done.returncode, done.stderr
