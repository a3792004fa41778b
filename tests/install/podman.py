"""Podman with a private store, whose only image is a stand-in for the Containerfile's base. Needs root."""

import re
import subprocess
import sys

from tests.install.shell import environment, shell
from tests.support.pages import ROOT
from tests.support.polling import wait_until

BASE = ROOT / ".cache/image-base"
CONFIGURATION = """
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"] # the defaults may exceed the machine's limits
[engine]
runtime = "runc" # crun refuses hybrid cgroups
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "{directory}/tmp"
[network]
network_config_dir = "{directory}/networks"
"""
STORAGE = """
[storage]
driver = "overlay"
graphroot = "{directory}/store"
runroot = "{directory}/run"
"""
BUILD_OPTIONS = "--pull=never --network host --ulimit nofile=4096:4096 --ulimit nproc=4096:4096"


class Podman:
    def __init__(self, directory):
        self.directory = directory
        self.environment = environment(sys.prefix + "/bin")
        for variable, text in (("CONTAINERS_CONF", CONFIGURATION), ("CONTAINERS_STORAGE_CONF", STORAGE)):
            (directory / variable).write_text(text.format(directory=directory))
            self.environment[variable] = str(directory / variable)
        (base,) = set(re.findall(r"(?m)^FROM (\S+)", (ROOT / "contrib/Containerfile").read_text()))
        variables = "-c 'ENV PATH=/usr/local/py/bin:/usr/sbin:/usr/bin' -c 'ENV PIP_CERT=/etc/ssl/certs/pip.crt'"
        self.shell(f"tar -C {BASE} -c . | podman import {variables} - {base}")

    def shell(self, script):
        return shell(script, ROOT, self.environment)

    def attempt(self, script):
        """Run a script that may fail."""
        command = ["bash", "-c", script]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=300, check=False)

    def wait_until_healthy(self, name):
        """Without systemd nothing schedules health checks, so this runs them."""
        wait_until(
            lambda: not self.attempt(f"podman healthcheck run {name}").returncode,
            lambda: f"{name} is healthy: {self.attempt(f'podman logs {name}')}",
        )

    def remove_containers(self):
        self.shell("podman rm --all --force --time 0 && podman volume prune --force && podman network prune --force")
