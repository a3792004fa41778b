"""A cluster of `ottla serve` processes on loopback."""

import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

from ottla.server.cluster.limits import DEFAULT_LEASE_SECONDS
from tests.interop.brokers import OttlaBroker
from tests.support.ports import free_ports

LEASE_SECONDS = DEFAULT_LEASE_SECONDS
LONG_LEASE = {"ottla.cluster.lease.ms": "10000"}
"""For tests without a failover whose requests are not retried. The default lease can lapse in a pause of 2 s."""
WITH_QUICK_CHECKS = """import runpy, ottla.server.cluster.limits as limits
limits.ROUND_SECONDS = 0.75
runpy.run_module("ottla.cli.main", run_name="__main__", alter_sys=True)"""


class Node(OttlaBroker):
    """A broker that loses its cache when it is killed."""

    def __init__(self, folder, port, *settings):
        super().__init__(folder, *settings)
        self.address = f"127.0.0.1:{port}"
        self.source = None
        """A directory with another release's package, which runs instead of the installed one."""
        self.has_quick_checks = False
        """Shortens probes, reports and absences, which no setting does without shortening the lease."""

    def command(self):
        if self.has_quick_checks:
            return [sys.executable, "-c", WITH_QUICK_CHECKS, *super().command()[1:]]
        return ["env", f"PYTHONPATH={self.source}", *super().command()] if self.source else super().command()

    def kill(self):
        super().kill()
        shutil.rmtree(self.data, ignore_errors=True)

    def pause(self):
        self.server.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.server.process.send_signal(signal.SIGCONT)


class Cluster:
    """Three brokers with the interface of one interop broker. Leaving the block fails if any logged a traceback."""

    def __init__(self, folder, services, *settings, node_ids=(1, 2, 3), settings_of=lambda node_id: ()):
        settings = (*(f"{name}={value}" for name, value in services.items()), *settings)
        self.nodes = [
            Node(folder / str(node_id), port, f"node.id={node_id}", *settings, *settings_of(node_id))
            for node_id, port in zip(node_ids, free_ports(len(node_ids)), strict=True)
        ]
        self.address = self.nodes[0].address
        self.addresses = ",".join(node.address for node in self.nodes)
        self._kills = 0

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.destroy()
            raise
        return self

    def __exit__(self, *_):
        self.destroy()
        print(self.printed)
        assert "Traceback" not in self.printed

    @property
    def printed(self):
        return "".join(f"--- {node.address}\n{node.log.read_text()}" for node in self.nodes if node.server)

    def start(self):
        """Start all stopped brokers at the same time."""
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(Node.start, [node for node in self.nodes if not node.is_running]))

    def stop(self):
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            list(pool.map(Node.stop, self.nodes))

    def restart(self):
        """Restart one broker after the other."""
        for node in self.nodes:
            node.restart()

    def kill(self):
        """Kill one broker, a different one each time."""
        self._kills += 1
        self.nodes[self._kills % len(self.nodes)].kill()

    def destroy(self):
        for node in self.nodes:
            if node.is_running:
                node.kill()
