"""`ottla mirror` as an operator runs it."""

import json
import signal
import subprocess
from contextlib import contextmanager

from tests.interop.brokers import OTTLA
from tests.support.process import ServerProcess

COMMAND_SECONDS = 150


class Mirror:
    """The commands for one source and one target. `copier` is the last one that was started."""

    def __init__(self, source, target, log):
        self._source = source
        self._target = target
        self._log = log
        self.copier = None

    def _command(self, verb, *words):
        source = ["--source", self._source.address] if verb == "run" else []
        return [OTTLA, "mirror", verb, *source, "-b", self._target.address, *words]

    def call(self, verb, *words, status=0):
        """Run a command to its end, and check its exit status."""
        done = subprocess.run(
            self._command(verb, *words), capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done

    def json(self, verb, *words, status=0):
        return json.loads(self.call(verb, *words, "--json", status=status).stdout)

    def start(self, *words):
        self.copier = ServerProcess(self._command("run", *words), self._log)

    @contextmanager
    def paused(self):
        """Keep the copier from seeing the steps of a change."""
        self.copier.process.send_signal(signal.SIGSTOP)
        yield
        self.copier.process.send_signal(signal.SIGCONT)

    def wait_until(self, condition, what):
        """Wait for something that the copier must bring about."""
        return self.copier.wait_until(condition, what)

    def exit_status(self):
        """Wait until the copier ends by itself."""
        return self.copier.process.wait(COMMAND_SECONDS)

    def close(self):
        if self.copier is not None:
            self.copier.kill()
            print(self._log.read_text())
