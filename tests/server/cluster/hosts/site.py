"""Brokers, PostgreSQL and the store, each on a host of its own.

A thread stays in the namespace in which it started. So do not use Ottla's blocking clients in this process: they share
one thread, which would send from an earlier test's host or from the machine itself.
"""

import asyncio
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from ottla.client import Admin
from tests.server.cluster.hosts.network import BROKERS, DATABASES, Network, address
from tests.server.cluster.hosts.requirements import check_requirements
from tests.server.cluster.services import BUCKET, PgBouncer, Postgres, SeaweedFS
from tests.support.process import OTTLA, ServerProcess, command

DATABASE_PORT, KAFKA_PORT, HTTP_PORT = 5432, 9092, 9080
CANCELLED_HANDSHAKE = re.compile(r'Traceback .*\n(?: +File "uvloop/.*\n)+ *RuntimeError: .*; the handler is closed')
"""uvloop logs this if a connection is cancelled just as its TLS handshake ends. It has no frame of Ottla's."""


def bootstrap(brokers=BROKERS):
    return ",".join(f"{address(host)}:{KAFKA_PORT}" for host in brokers)


class _Hosted:
    """Runs a service and its tools on a host. The tools use that host's loopback, which no fault affects."""

    listen = "0.0.0.0"

    def __init__(self, network, host, *arguments, **options):
        self.host, self._network = host, network
        super().__init__(*arguments, **options)

    def _run(self, *arguments, **options):
        with self._network.on(self.host):
            return super()._run(*arguments, **options)

    def _launch(self, *arguments):
        with self._network.on(self.host):
            super()._launch(*arguments)


class HostedPostgres(_Hosted, Postgres):
    def __init__(self, network, host, primary=None):
        super().__init__(network, host, primary=primary, port=DATABASE_PORT)
        self.login[1] = address(host)

    def _launch(self, *arguments):
        (self.directory / "data/pg_hba.conf").write_text("host all,replication all samenet trust\n")
        super()._launch(*arguments)


class HostedPgBouncer(_Hosted, PgBouncer):
    pass


class HostedSeaweedFS(_Hosted, SeaweedFS):
    pass


class Site:
    """`store` is `database` or `s3`. Brokers have default settings apart from `settings`, and an ordinary role."""

    def __init__(self, cleanup, folder, *, store="database", has_standby=False, has_pooler=False):
        self.network, self.folder, self.brokers = Network(cleanup), folder, {}
        self.crashed, self._is_promoted = set(), False
        for host in BROKERS:
            (folder / f"{host}.clock").write_bytes(bytes(8))
        self._enter = cleanup.enter_context
        self._enter(self.network.on("operator"))
        # Neither a proxy nor real credentials may reach the test hosts.
        self.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("AWS_", "KAFKA_")) and not name.lower().endswith("_proxy")
        }
        self.primary, self.standby = self._enter(HostedPostgres(self.network, "db1")), None
        self.primary.sql("create role broker login")
        self.primary.sql("create database ottla owner broker")
        if has_standby:
            self.add_standby()
        servers = ",".join(map(address, DATABASES if has_standby else DATABASES[:1]))
        if has_pooler:
            with self.network.on("db1"):  # or this host's sockets would absorb a whole result on its way to the pooler
                for name in ("tcp_rmem", "tcp_wmem"):
                    Path("/proc/sys/net/ipv4", name).write_text("4096 65536 262144")
            pooler = self._enter(HostedPgBouncer(self.network, "db1", self.primary, "session", "broker"))
            servers = f"{address('db1')}:{pooler.port}"
        if store == "s3":
            seaweedfs = self._enter(HostedSeaweedFS(self.network, "store"))
            self.environment |= seaweedfs.environment
            self.environment["AWS_ENDPOINT_URL"] = f"http://{address('store')}:{seaweedfs.port}"
        self.store = store
        self.settings = {
            "ottla.cluster.database": f"postgresql://broker@{servers}/ottla",
            "ottla.cluster.store": f"s3://{BUCKET}/hosts" if store == "s3" else store,
        }

    def run(self, host, name, arguments):
        """Start a program that appends its output to `name`.log, and is killed at the end."""
        with self.network.on(host):
            return self._enter(ServerProcess(arguments, self.folder / f"{name}.log", env=self.environment))

    # -- brokers --

    def start(self, *hosts):
        """Start brokers with empty caches."""
        for host in hosts:
            shutil.rmtree(self.folder / host, ignore_errors=True)
            settings = (f"node.id={host[1:]}", *map("=".join, self.settings.items()))
            program = (sys.executable, "-m", "tests.server.cluster.hosts.skewed", self.folder / f"{host}.clock")
            serve = command(self.folder / host, *settings, listen=bootstrap([host]), program=program)
            serve += ["--http", f"{address(host)}:{HTTP_PORT}", "--console", "off"]
            self.brokers[host] = self.run(host, host, serve)
        for host in hosts:
            self.brokers[host].wait_until_ready()

    @contextmanager
    def paused(self, host):
        self.brokers[host].process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.brokers[host].process.send_signal(signal.SIGCONT)

    def set_clock(self, host, offset_seconds):
        """Move a broker's wall clock, also for its next start."""
        with (self.folder / f"{host}.clock").open("r+b") as file:
            file.write(offset_seconds.to_bytes(8, sys.byteorder, signed=True))

    def is_ready(self, host):
        """Return whether /readyz responds with 200."""
        with closing(HTTPConnection(address(host), HTTP_PORT, timeout=3)) as http, suppress(OSError, HTTPException):
            http.request("GET", "/readyz")
            return http.getresponse().status == 200
        return False

    def administer(self, work):
        """Return the result of `await work(admin)`."""

        async def run():
            async with Admin(bootstrap(self.brokers)) as admin:
                return await work(admin)

        return asyncio.run(run())

    def tool(self, *words):
        """Run a command of `ottla cluster`."""
        settings = [word for setting in self.settings.items() for word in ("-o", "=".join(setting))]
        arguments = [*OTTLA, "cluster", *words, *settings]
        return subprocess.run(arguments, capture_output=True, text=True, env=self.environment, timeout=700, check=False)

    def health(self):
        """Return the result of `ottla cluster health`. If it cannot run, its error is the only problem."""
        done = self.tool("health", "--json")
        return json.loads(done.stdout) if done.stdout else {"problems": [done.stderr], "warnings": [], "brokers": []}

    # -- the database --

    def sql(self, statement):
        return self.primary.sql(statement, "ottla")

    def add_standby(self):
        """Build a synchronous standby on the other host, in place of whatever runs there."""
        (host,) = set(DATABASES) - {self.primary.host}
        if self.standby is not None:
            self.standby.__exit__()
        self.standby = self._enter(HostedPostgres(self.network, host, self.primary))
        self.primary.require_standby()

    def promote(self):
        """Let the standby take over and commit alone. The former primary keeps running until `add_standby`."""
        self.standby.sql("alter system reset synchronous_standby_names")
        self.standby.sql("select pg_reload_conf()")
        self.standby.promote()
        self.primary, self.standby, self._is_promoted = self.standby, self.primary, True

    def repair(self):
        """Do what a supervisor and a database operator would: start the `crashed` brokers and rebuild the standby."""
        if self._is_promoted:
            self.add_standby()
        self.start(*self.crashed)
        self.crashed, self._is_promoted = set(), False


@contextmanager
def running_site(folder, **options):
    """Yield a `Site` without brokers. The block runs on the host `operator`, and fails if a broker logs a traceback."""
    check_requirements()
    with ExitStack() as cleanup:
        site = Site(cleanup, folder, **options)
        yield site
    for host in site.brokers:
        log = (folder / f"{host}.log").read_text()
        assert "Traceback" not in CANCELLED_HANDSHAKE.sub("", log), f"see {folder / host}.log"
