"""PostgreSQL and SeaweedFS on free loopback ports, for tests, benchmarks and `make cluster`.

Both are context managers that keep their data in a temporary directory and remove it on exit.
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

from tests.support.polling import wait_until
from tests.support.ports import free_ports
from tests.support.process import ServerProcess

WEED = Path(__file__).parents[3] / ".cache/seaweedfs/bin/weed"
BUCKET, REGION, ACCESS_KEY, SECRET_KEY = "ottla", "us-east-1", "test-access-key", "test-secret-key"


class Service:
    user = None
    listen = "127.0.0.1"
    stop_signal = signal.SIGKILL

    def __init__(self):
        self.directory = Path(tempfile.mkdtemp(prefix=f"ottla-{type(self).__name__.lower()}-"))
        self.process = None
        if self.user:
            shutil.chown(self.directory, self.user)

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.directory, ignore_errors=True)

    def stop(self):
        """Stop as in a crash. `start` recovers the data on the same port."""
        if self.process is not None:
            self.process.send_signal(self.stop_signal)
            self.process.wait()
            self.process = None

    def _run(self, *command, check=True, as_owner=True):
        """Run a program. Changing the user needs a copy of this whole process, so frequent calls avoid it."""
        user = self.user if as_owner else None
        done = subprocess.run(command, user=user, cwd=self.directory, capture_output=True, text=True, check=False)
        if check and done.returncode:
            raise RuntimeError(f"{command[0]} failed: {done.stderr}")
        return done

    def _launch(self, command, is_ready):
        self._server = ServerProcess(command, self.directory / "log", user=self.user, cwd=self.directory)
        self.process = self._server.process
        self._server.wait_until(is_ready)


class Postgres(Service):
    """A server, or with `primary` its standby. Without `fsync` it survives its own crash but not the machine's."""

    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    stop_signal = signal.SIGQUIT

    def __init__(self, *, primary=None, fsync=False, port=None):
        super().__init__()
        self.port = port or free_ports(1)[0]
        self._primary, self._fsync = primary, fsync
        self.login = ["-h", "127.0.0.1", "-p", str(self.port), "-U", "ottla"]

    def start(self):
        data = self.directory / "data"
        if not data.exists() and self._primary:
            self._run(_program("pg_basebackup"), *self._primary.login, "-D", data, "-R", "-c", "fast", "--no-sync")
        elif not data.exists():
            self._run(_program("initdb"), "-D", data, "-U", "ottla", "-A", "trust", "--no-sync", "--no-locale")
        options = ["-h", self.listen, "-p", str(self.port), "-k", "", "-c", f"fsync={self._fsync}"]
        self._launch([_program("postgres"), "-D", data, *options], self._is_ready)

    def _is_ready(self):
        probe = self._run(_program("pg_isready"), *self.login, "-d", "postgres", check=False, as_owner=False)
        return probe.returncode == 0

    def clone(self):
        """Return a server that is not started yet, with a copy of this one's data. That is cheaper than a new one."""
        server = Postgres()
        server._run(_program("pg_basebackup"), *self.login, "-D", "data", "-c", "fast", "--no-sync", "--no-manifest")
        return server

    def sql(self, statement, database="postgres"):
        """Run a statement in a database, given by name or URL, and return its output."""
        done = self._run(_program("psql"), *self.login, "-XAtq", "-d", database, "-c", statement, as_owner=False)
        return done.stdout.strip()

    def create_database(self):
        """Return the URL of a new, empty database."""
        name = f"ottla_{uuid4().hex[:12]}"
        self.sql(f"create database {name}")
        return f"postgresql://ottla@127.0.0.1:{self.port}/{name}"

    def copy_database(self, url):
        """Restore a dump into a new database, and return its URL."""
        copy = self.create_database()
        self._run(_program("pg_dump"), "-f", "dump.sql", url)
        self._run(_program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", "-f", "dump.sql", copy)
        return copy

    def drop_database(self, url):
        self.sql(f"drop database {url.rpartition('/')[2]} with (force)")

    def require_standby(self):
        """Make commits wait for the standby, which must be running."""
        # The checkpoint after a crash would otherwise remove WAL that the standby has not received yet.
        self.sql("alter system set wal_keep_size = '1GB'")
        self.sql("alter system set synchronous_standby_names = '*'")
        self.sql("select pg_reload_conf()")
        self._server.wait_until(
            lambda: self.sql("select sync_state from pg_stat_replication") == "sync", "a synchronous standby"
        )

    def enable_tls(self):
        """Return the path of a new, self-signed certificate for 127.0.0.1."""
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "data/server.key"]
        names = ["-subj", "/CN=database", "-addext", "subjectAltName=IP:127.0.0.1"]
        self._run("openssl", "req", "-x509", *key, *names, "-out", "data/server.crt")
        self.sql("alter system set ssl = on")
        self.sql("select pg_reload_conf()")
        wait_until(lambda: self.sql("show ssl") == "on", "TLS")
        return self.directory / "data/server.crt"

    @contextmanager
    def stopped(self):
        self.stop()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def frozen(self):
        """Keep a standby connected to its primary, but silent."""
        receiver = int(self.sql("select pid from pg_stat_wal_receiver"))
        os.kill(receiver, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(receiver, signal.SIGCONT)

    @contextmanager
    def streamed_to_backup(self):
        """Have pg_receivewal connected, which has a row in `pg_stat_replication` as a standby does."""
        (folder := self.directory / "archive").mkdir()
        with ServerProcess(
            [_program("pg_receivewal"), *self.login, "-D", folder], folder.with_suffix(".log")
        ) as backup:
            backup.wait_until(lambda: "pg_receivewal" in self.sql("select application_name from pg_stat_replication"))
            yield

    def promote(self):
        assert self.sql("select pg_promote()") == "t"


class PgBouncer(Service):
    """A pooler in front of all databases of a server, with default settings apart from its mode."""

    user = Postgres.user

    def __init__(self, postgres, mode, role="ottla"):
        super().__init__()
        (self.port,) = free_ports(1)
        self._target_port, self._mode, self._role = postgres.port, mode, role

    def start(self):
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self._target_port} user={self._role}\n"
            f"[pgbouncer]\nlisten_addr = {self.listen}\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"auth_type = any\npool_mode = {self._mode}\n"
        )
        program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
        self._launch([program, "pgbouncer.ini"], lambda: "process up" in (self.directory / "log").read_text())

    def route(self, url):
        return url.replace(f":{self._target_port}/", f":{self.port}/")


class SeaweedFS(Service):
    """An S3 server with one bucket. Processes that use it need `environment`."""

    _PORTS = tuple(f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc"))

    def __init__(self):
        super().__init__()
        self.metrics_port, *self._ports = free_ports(1 + len(self._PORTS))
        self.port = self._ports[0]
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self.environment = {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_REGION": REGION,
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        }

    def start(self):
        weed = WEED if WEED.exists() else shutil.which("weed")
        if weed is None:
            raise RuntimeError("SeaweedFS is not installed; run `make .cache/seaweedfs/bin/weed`")
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "test", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = {
            **dict(zip(self._PORTS, self._ports, strict=True)),
            "dir": self.directory,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "s3.ip.bind": self.listen,
            "metricsIp": "127.0.0.1",
            "metricsPort": self.metrics_port,
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 1024,
            "volume.max": 64,
            "volume.preStopSeconds": 0,
            "filer.localSocket": self.directory / "filer.sock",
            "s3.port.iceberg": 0,
            "s3.localSocket": self.directory / "s3.sock",
            "s3.config": self.directory / "s3.json",
        }
        flags = [f"-{name}={value}" for name, value in options.items()]
        self._launch([weed, "-logtostderr", "server", "-filer", "-s3", *flags], self._is_writable)

    def stop(self):
        super().stop()
        for port in self._ports:  # a killed server leaves its sockets behind
            for path in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink(missing_ok=True)

    def create_store(self):
        """Return the URL of a new, empty prefix."""
        return f"s3://{BUCKET}/{uuid4().hex[:12]}?endpoint={self.endpoint}&region={REGION}"

    def _is_writable(self):
        signed = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "-u", f"{ACCESS_KEY}:{SECRET_KEY}"]
        put = ["curl", "--noproxy", "*", "-sf", "-m", "20", "-X", "PUT", *signed]
        self._run(*put, f"{self.endpoint}/{BUCKET}", check=False)
        # The first data creates a volume. From then on, the master refuses writes until it has been up for 15 s.
        write = [*put, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-d", "x", f"{self.endpoint}/{BUCKET}/ready"]
        return all(not self._run(*write, check=False).returncode for _ in range(2))


@contextmanager
def isolated_seaweedfs():
    """Run SeaweedFS and replace the AWS variables, so that neither this process nor its children contact a cloud."""
    others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with SeaweedFS() as server, patch.dict(os.environ, others | server.environment, clear=True):
        yield server


def postgres_directory():
    """Return the directory of PostgreSQL's programs."""
    return Path(_program("postgres")).parent


def _program(name):
    """Return a program of the installation that OTTLA_TEST_POSTGRES names, or else of the system's latest."""
    if installation := os.environ.get("OTTLA_TEST_POSTGRES"):
        return Path(installation, "bin", name)
    found = max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None) or shutil.which(name)
    if found is None:
        raise RuntimeError(f"PostgreSQL's {name} is not installed; on Debian run `apt-get install postgresql`")
    return found
