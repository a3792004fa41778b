"""Three database hosts under Patroni. Each has its own loopback address, and one etcd serves them all."""

import json
import os
import re
import signal
from contextlib import suppress
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import yaml

from tests.server.cluster.services import Postgres, Service, postgres_directory
from tests.support.pages import ROOT
from tests.support.polling import wait_until
from tests.support.ports import free_ports

PROGRAMS = ROOT / ".cache/patroni/bin"
ADDRESSES = {"db1": "127.0.0.11", "db2": "127.0.0.12", "db3": "127.0.0.13"}
SECONDS = 180


def get(address, path):
    """Return a JSON document, or None while its server is not ready."""
    with suppress(OSError), build_opener(ProxyHandler({})).open(f"http://{address}{path}", timeout=10) as response:
        return json.load(response)
    return None


class Etcd(Service):
    def __init__(self, addresses):
        super().__init__()
        self._addresses = addresses

    def start(self):
        if not (PROGRAMS / "patroni").exists():
            raise RuntimeError("Patroni is not installed; run `make .cache/patroni/bin/patroni`")
        clients, peer = ",".join(f"http://{one}" for one in self._addresses), f"http://127.0.0.1:{free_ports(1)[0]}"
        options = {
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": f"default={peer}",
        }
        flags = [f"--{name}={value}" for name, value in options.items()]
        self._launch([PROGRAMS / "etcd", *flags], lambda: get(self._addresses[0], "/health"))


class Host(Service):
    user = Postgres.user

    def __init__(self, site, name, configuration):
        super().__init__()
        self.name, self.api = name, site.here(f"{name}:8008")
        text = site.here(configuration.replace("HOST", name)).replace("/var/lib/postgresql", str(self.directory))
        settings = yaml.safe_load(text)
        settings["postgresql"] |= {
            "bin_dir": str(postgres_directory()),
            "parameters": {"unix_socket_directories": str(self.directory)},
        }
        self._pid_file = Path(settings["postgresql"]["data_dir"], "postmaster.pid")
        (self.directory / "patroni.yml").write_text(yaml.safe_dump(settings))

    def start(self):
        self._launch([PROGRAMS / "patroni", "patroni.yml"], lambda: get(self.api, "/cluster"))

    def stop(self):
        """Crash the host. PostgreSQL is not in Patroni's process group."""
        if self.process is not None:
            self._server.kill()
            self.process = None
            with suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int(self._pid_file.read_text().split()[0]), signal.SIGQUIT)
                wait_until(lambda: not self._pid_file.exists(), "the end of PostgreSQL")
            print(f"--- {self.name}\n{self._server.output[-5000:]}")


class Site:
    def __init__(self, cleanup, configuration):
        self._ports = dict(zip(("2379", "5432", "8008"), free_ports(3), strict=True))
        cleanup.enter_context(Etcd([self.here(f"{name}:2379") for name in ADDRESSES]))
        self.hosts = {name: cleanup.enter_context(Host(self, name, configuration)) for name in ADDRESSES}

    def here(self, text):
        """Replace the manual's hosts and ports."""
        return re.sub(r"\b(db\d):(\d+)", lambda found: f"{ADDRESSES[found[1]]}:{self._ports[found[2]]}", text)

    def wait_for_primary(self, *, other_than=None):
        """Return the primary and its synchronous standby, once all running hosts take part."""
        running = [host for host in self.hosts.values() if host.process]

        def find():
            members = (get(running[0].api, "/cluster") or {}).get("members", [])
            ready = [one for one in members if one["state"] == ("running" if one["role"] == "leader" else "streaming")]
            roles = {one["role"]: self.hosts[one["name"]] for one in ready}
            is_complete = {one["name"] for one in ready} == {host.name for host in running}
            if is_complete and roles.keys() >= {"leader", "sync_standby"} and roles["leader"] is not other_than:
                return roles["leader"], roles["sync_standby"]
            return None

        return wait_until(find, lambda: f"a primary: {get(running[0].api, '/cluster')}", seconds=SECONDS)
