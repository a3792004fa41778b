"""Test hosts as network namespaces, between which packets can vanish without a reset or arrive late.

The hosts share a bridge in a further namespace and have no route to anything else. See also `requirements.py`.
"""

import os
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

from tests.support.process import ServerProcess

BROKERS, DATABASES = ("b1", "b2", "b3"), ("db1", "db2")
HOSTS = (*BROKERS, *DATABASES, "store", "client", "operator")
LARGE = "meta length > 1200"
"""The packets that a link with too small an MTU loses. Logins and lease renewals are smaller."""


def address(host):
    return f"10.213.0.{HOSTS.index(host) + 1}"


class Network:
    """`cleanup` removes the namespaces. A fault lasts for its `with` block, and faults may overlap."""

    def __init__(self, cleanup):
        self._prefix = f"ottla-{uuid4().hex[:6]}-"
        for name in ("switch", *HOSTS):
            subprocess.run(["ip", "netns", "add", self._prefix + name], check=True)
            cleanup.callback(subprocess.run, ["ip", "netns", "delete", self._prefix + name], check=True)
        self._ip("switch", "link add name lan up type bridge")
        for host in HOSTS:
            self._ip("switch", f"link add name {host} up master lan type veth peer eth0 netns {self._prefix}{host}")
            self._ip(host, f"address add {address(host)}/24 dev eth0", "link set eth0 up", "link set lo up")

    @contextmanager
    def on(self, host):
        """The sockets, threads and processes that this thread creates meanwhile belong to the host."""
        with Path("/proc/thread-self/ns/net").open() as own, Path("/run/netns", self._prefix + host).open() as wanted:
            os.setns(wanted)
            try:
                yield
            finally:
                os.setns(own)

    @contextmanager
    def dropping(self, sources, targets, only=""):
        """Lose the packets of one direction, or those of them that match the nftables expression `only`."""
        table = f"bridge fault_{uuid4().hex}"
        senders, receivers = (", ".join(map(address, hosts)) for hosts in (sources, targets))
        self._nft(
            f"add table {table}; add chain {table} rules {{ type filter hook forward priority 0; }}; "
            f"add rule {table} rules ip saddr {{ {senders} }} ip daddr {{ {receivers} }} {only} drop"
        )
        try:
            yield
        finally:
            self._nft(f"delete table {table}")

    @contextmanager
    def cut(self, some, others=HOSTS, only=""):
        """`dropping` in both directions."""
        with self.dropping(some, others, only), self.dropping(others, some, only):
            yield

    @contextmanager
    def delayed(self, host, delay_ms, jitter_ms):
        """Route a host's link through wirefilter, which delays both directions. Not every kernel has netem."""
        bridge, near, far = (f"{host}-{part}" for part in ("bridge", "near", "far"))
        with ExitStack() as cleanup:
            folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
            self._ip(
                "switch",
                f"link add name {bridge} up type bridge",
                *(f"tuntap add {one} mode tap" for one in (near, far)),
            )
            cleanup.callback(self._ip, "switch", *(f"link delete {one}" for one in (bridge, near, far)))
            for command in (
                ["vde_switch", "--hub", "--tap", near, "--sock", folder / "hub"],
                ["wirefilter", "-v", f"{folder / 'hub'}:tap://{far}", "-d", f"{delay_ms}+{jitter_ms}"],
            ):
                with self.on("switch"):  # both exit at the end of their input
                    program = cleanup.enter_context(ServerProcess(command, folder / "log", stdin=subprocess.PIPE))
                cleanup.callback(program.process.stdin.close)
                program.wait_until((folder / "hub/ctl").exists)
            self._ip("switch", f"link set {near} up master {bridge}", f"link set {far} up master lan")
            self._ip("switch", f"link set {host} master {bridge}")
            cleanup.callback(self._ip, "switch", f"link set {host} master lan")
            yield

    def _ip(self, host, *lines):
        subprocess.run(["ip", "-n", self._prefix + host, "-batch", "-"], input="\n".join(lines), text=True, check=True)

    def _nft(self, rules):
        with self.on("switch"):
            subprocess.run(["nft", rules], check=True)
