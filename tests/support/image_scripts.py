"""The scripts of the container image, outside a container. tests/install runs them in the real image."""

import os
import subprocess

from tests.support.pages import ROOT

CONTRIB = ROOT / "contrib"


class ImageScripts:
    """Copies of the scripts, in which /opt/ottla, /dev/shm and /proc are directories of the test."""

    def __init__(self, directory):
        self.directory = directory
        self.scripts, self.shm, self.proc = (directory / name for name in ("scripts", "shm", "proc"))
        for path in (self.scripts / "start", self.scripts / "bin", self.shm, self.proc / "1"):
            path.mkdir(parents=True)
        for name in ("entrypoint", "kafka-script"):
            self._copy(CONTRIB / name, name)
        for path in filter(os.path.isfile, (CONTRIB / "image").rglob("*")):
            self._copy(path, path.relative_to(CONTRIB / "image"))

    def _copy(self, source, name):
        text = source.read_text()
        places = {
            "/opt/ottla/installed": self.directory,
            "/opt/ottla": self.scripts,
            "/dev/shm": self.shm,
            "/proc": self.proc,
        }
        for original, replacement in places.items():
            text = text.replace(original, str(replacement))
        (self.scripts / name).write_text(text)
        (self.scripts / name).chmod(source.stat().st_mode)

    def environment(self, program):
        """Return an environment in which the scripts are commands, and `ottla` runs `program`."""
        (self.directory / "ottla").write_text(f'#!/bin/bash\nexec {program} "$@"\n')
        (self.directory / "ottla").chmod(0o755)
        return os.environ | {"PATH": f"{self.scripts}/bin:{self.directory}:{self.scripts}:{os.environ['PATH']}"}

    def run(self, script, program="echo ottla", variables=()):
        """Return the exit code and the output of a shell script. By default `ottla` only prints its arguments."""
        environment = self.environment(program) | dict(variables)
        command = ["bash", "-c", script]
        done = subprocess.run(
            command, env=environment, cwd=self.directory, input="", capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout + done.stderr
