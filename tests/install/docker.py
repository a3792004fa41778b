"""A Docker daemon with a private store, in namespaces of its own. Needs root.

Only a build can reach the host's network. Containers and the programs of `inside` have just loopback and the daemon's
bridges. So they can pull no image and find no other daemon, and they all end with the daemon.
"""

import os
import secrets
import shlex
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.install.engine import Engine
from tests.support.polling import wait_until
from tests.support.process import launched

TESTCONTAINERS = {
    "TESTCONTAINERS_RYUK_DISABLED": "true",  # this and the checks need further images
    "TESTCONTAINERS_CHECKS_DISABLE": "true",
    "TESTCONTAINERS_HOST_OVERRIDE": "localhost",  # the libraries would guess another if the tests run in a container
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
}
WITHOUT_NETWORKS = "--bridge=none --iptables=false --ip-forward=false --ip-masq=false"


class Docker(Engine):
    program = "docker"
    build_options = "--network host"

    def __init__(self, directory):
        super().__init__(directory)
        self.cgroup = f"ottla-{secrets.token_hex(4)}"
        self.daemon = None
        self.environment |= {"DOCKER_HOST": f"unix://{directory}/api", "DOCKER_CONFIG": f"{directory}/client"}
        (directory / "daemon.json").write_text("{}")

    @contextmanager
    def building(self):
        """Run the daemon on the host's network, for `build`."""
        assert not Path("/sys/class/net/docker0").exists(), "a daemon without a bridge would delete the host's docker0"
        with self._serving([], f"dockerd {WITHOUT_NETWORKS}"):
            if not self.shell("docker images --quiet"):
                self.import_base()
            yield self

    @contextmanager
    def running(self):
        """Run the daemon on a network of its own, for containers."""
        with self._serving(["--net"], "ip link set lo up && dockerd"):
            try:
                yield self
            finally:
                self.remove_containers()

    @contextmanager
    def _serving(self, namespaces, start):
        options = (
            f"--host unix://{self.directory}/api --config-file {self.directory}/daemon.json "
            f"--data-root {self.directory}/store --exec-root /run/docker --cgroup-parent /{self.cgroup} "
            "--default-ulimit nofile=4096:4096"  # the default may exceed the machine's limit
        )
        # The shell stays as process 1, to collect orphans. When it is killed, so is every process of the namespace.
        script = f"mount -t tmpfs tmpfs /run && {start} {options}; exit"
        unshare = ["unshare", *namespaces, "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        try:
            with launched([*unshare, "bash", "-c", script]) as self.daemon:
                self.daemon.wait_until(lambda: not self.attempt("docker version").returncode, "Docker", seconds=120)
                yield
        finally:
            remove = f"find /sys/fs/cgroup -depth -type d -path '*/{self.cgroup}*' -delete"
            wait_until(lambda: not self.attempt(remove).returncode, "the end of Docker's containers")

    def cpu_seconds(self):
        """Return the CPU time of the daemon, its helpers and its containers, including children that have ended."""
        ticks = 0
        for path in Path(f"/proc/{self.daemon.process.pid}/root/proc").glob("[0-9]*/stat"):
            with suppress(FileNotFoundError, ProcessLookupError):
                ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def inside(self, script):
        """Run a script where it can reach the containers' ports, and return its output."""
        namespaces = f"/proc/{self.daemon.process.pid}/ns"
        enter = f"nsenter --net={namespaces}/net --mount={namespaces}/mnt --pid={namespaces}/pid_for_children --wd=."
        variables = shlex.join(f"{name}={value}" for name, value in TESTCONTAINERS.items())
        return self.shell(f"{enter} env HOME={self.directory} {variables} bash -euo pipefail -c {shlex.quote(script)}")

    def health(self, name):
        return self.shell(f"docker inspect --format '{{{{.State.Health.Status}}}}' {name}").strip()

    def wait_until_healthy(self, name):
        wait_until(
            lambda: self.health(name) == "healthy",
            lambda: f"{name} is healthy: {self.attempt(f'docker logs {name}')}",
            seconds=120,
        )

    def remove_containers(self):
        self.shell("docker ps --all --quiet | xargs --no-run-if-empty docker rm --force --volumes")
        self.shell(
            "docker volume ls --quiet | xargs --no-run-if-empty docker volume rm && docker network prune --force"
        )
