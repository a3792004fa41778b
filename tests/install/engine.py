"""What the tests do alike with podman and Docker. Each has a private store, with a stand-in for the base image."""

import re
import shutil
import subprocess
import sys

from tests.install.shell import environment, shell
from tests.support.pages import ROOT

BASE = ROOT / ".cache/image-base"
BASE_VARIABLES = "-c 'ENV PATH=/usr/local/py/bin:/usr/sbin:/usr/bin' -c 'ENV PIP_CERT=/etc/ssl/certs/pip.crt'"


class Engine:
    program: str
    build_options: str
    """What a build needs in addition to the manual's command: the host's network, for the package registries."""

    def __init__(self, directory):
        """`directory` must have a short path, because it gets sockets."""
        self.directory = directory
        self.environment = environment(sys.prefix + "/bin")

    def import_base(self):
        (name,) = set(re.findall(r"(?m)^FROM (\S+)", (ROOT / "contrib/Containerfile").read_text()))
        self.shell(f"tar -C {BASE} -c . | {self.program} import {BASE_VARIABLES} - {name}")

    def build(self, command, source=ROOT):
        """Run a build command of the manual in `source`, and return its output."""
        return self.shell(f"cd {source} && " + command.replace(" build ", f" build {self.build_options} ", 1))

    def shell(self, script):
        return shell(script, ROOT, self.environment)

    def attempt(self, script):
        """Run a script that may fail."""
        command = ["bash", "-c", script]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=300, check=False)

    def version_after_upgrade(self, command, directory):
        """Build a copy of the source, give it the version 99.0.0, build it again, and return the image's version."""
        shutil.copy(ROOT / ".dockerignore", directory)
        copied = re.findall(r"(?m)^!(.*)", (ROOT / ".dockerignore").read_text())
        self.shell(f"cp -a --parents contrib/Containerfile {' '.join(copied)} {directory}")
        command = re.sub(r"-t \S+", "-t upgraded", command)
        self.build(command, directory)
        self.shell(f"""sed -i 's/^__version__ = .*/__version__ = "99.0.0"/' {directory}/src/ottla/_version.py""")
        self.build(command, directory)
        return self.shell(f"{self.program} run --rm --network none upgraded ottla --version").split()[1]
