"""Podman with a private store. Needs root."""

from tests.install.engine import Engine
from tests.support.polling import wait_until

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


class Podman(Engine):
    program = "podman"
    build_options = "--pull=never --network host --ulimit nofile=4096:4096 --ulimit nproc=4096:4096"

    def __init__(self, directory):
        super().__init__(directory)
        for variable, text in (("CONTAINERS_CONF", CONFIGURATION), ("CONTAINERS_STORAGE_CONF", STORAGE)):
            (directory / variable).write_text(text.format(directory=directory))
            self.environment[variable] = str(directory / variable)
        self.import_base()

    def wait_until_healthy(self, name):
        """Without systemd nothing schedules health checks, so this runs them."""
        wait_until(
            lambda: not self.attempt(f"podman healthcheck run {name}").returncode,
            lambda: f"{name} is healthy: {self.attempt(f'podman logs {name}')}",
        )

    def remove_containers(self):
        self.shell("podman rm --all --force --time 0 && podman volume prune --force && podman network prune --force")
