"""The nightly job and the backup guide, with a real restic. The tests stand in for systemd, under another root."""

import json
import os
import re
import shlex
import subprocess

import pytest

from tests.interop.brokers import OTTLA
from tests.released.snapshot import ottla
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.process import serving
from tests.support.web import request as get
from tests.support.web import serve_with_http

pytestmark = pytest.mark.soak


class Host:
    def __init__(self, root):
        self.root, self.data, self.units = root, root / "var/lib/ottla", root / "etc/systemd/system"
        restic = {"RESTIC_REPOSITORY": f"{root}/far", "RESTIC_PASSWORD": "test", "RESTIC_CACHE_DIR": f"{root}/cache"}
        self.environment = os.environ | restic | {"PATH": f"{os.path.dirname(OTTLA)}:{os.environ['PATH']}"}
        self.units.mkdir(parents=True)
        for unit in ROOT.glob("contrib/ottla-backup.*"):
            (self.units / unit.name).write_text(self.moved(unit.read_text()))
        (root / "etc/ottla").mkdir()
        (root / "etc/ottla/restic.env").touch()
        (root / "etc/ottla/server.properties").touch()
        (root / "lines").write_text("one\ntwo\n")

    def moved(self, text):
        text = text.replace("/opt/ottla/bin/ottla", str(OTTLA)).replace(":19092", ":0")
        return re.sub(r"(?:(?<=[ =,])|(?<=drill))/(?=etc/|var/)", f"{self.root}/", text)

    def blocks(self, page, request):
        name = f"tests/interop/test_restic.py::{request.node.name}"
        return [self.moved(block.text) for block in left_to(ROOT / "docs/operations" / page, name)]

    def shell(self, script):
        command = ["bash", "-ec", f"systemctl() {{ :; }}\n{script}"]
        return subprocess.check_output(command, cwd=self.root, env=self.environment, text=True, timeout=120)

    def run_job(self):
        """Return whether the unit succeeds."""
        is_success = all(self._execute(line) for line in self._commands("ExecStart"))
        for line in self._commands("ExecStopPost"):
            assert self._execute(line, SERVICE_RESULT="success" if is_success else "exit-code")
        return is_success

    def _commands(self, key):
        text = "".join(path.read_text() for path in sorted(self.units.glob("ottla-backup.service*/*")))
        lines = re.findall(rf"(?m)^{key}=(.*)", (self.units / "ottla-backup.service").read_text() + text)
        return lines[lines.index("") + 1 :] if "" in lines else lines

    def _execute(self, line, **variables):
        command = shlex.split(line.removeprefix("-"))
        code = subprocess.run(command, env=self.environment | variables, check=False, timeout=120).returncode
        return code == 0 or line.startswith("-")

    def fetched_files(self):
        return self.shell("restic ls latest --tag ottla")

    def snapshots(self, options=""):
        return [one["time"][:16] for one in json.loads(self.shell(f"restic snapshots --json {options}"))]


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def test_the_nightly_job_and_the_drill_work(host, request):
    drill, serve = host.blocks("nightly-backup.md", request)
    host.shell(f"systemd-analyze verify {host.units}/*\nrestic init")
    (properties := host.root / "etc/ottla/server.properties").write_text("log.retention.ms=-1\n")
    for hour in ("01", "02", "03"):  # another job's snapshots, which the unit's policy would thin out
        host.shell(f"restic backup --time '2020-01-01 {hour}:00:00' lines")
    with serving([OTTLA, "serve", properties, "--data", host.data, "--listen", "127.0.0.1:0"]) as broker:
        ottla("produce", "parcels", host.root / "lines", "-b", broker.address)
        properties.write_text("log.retention.ms=-1\nadvertised.listeners=PLAINTEXT://" + broker.address)
        assert host.run_job()
    assert os.listdir(host.data.parent) == ["ottla"]
    assert len(host.snapshots()) == 4

    host.shell(drill)
    assert not list((host.root / "drill").rglob("restic.env"))
    with serving(shlex.split(serve), cwd=host.root, env=host.environment) as broker:
        assert ottla("consume", "parcels", "--until", "end", "-b", broker.address) == "one\ntwo\n"


def test_the_nightly_backup_is_fetched_for_a_repair(host, request):
    (fetch,) = host.blocks("repair.md", request)
    host.shell("restic init")
    with serving([OTTLA, "serve", "--data", host.data, "--listen", "127.0.0.1:0"]) as broker:
        for topic in ("orders", "parcels"):
            ottla("produce", topic, host.root / "lines", "-b", broker.address)
        assert host.run_job()

    host.shell(fetch.replace("/mnt/spare", "spare --include orders-0"))
    (fetched,) = (host.root / f"spare{host.data}-backup").iterdir()
    assert (fetched / f"{0:020}.log").read_bytes() == (host.data / f"orders-0/{0:020}.log").read_bytes()


def test_only_a_whole_backup_that_has_left_the_host_succeeds_and_prunes(host):
    def is_alert_firing():
        metrics = dict(re.findall(r"(?m)^ottla_(\w*backup\w*)_timestamp_seconds (\S+)", get(broker, "/metrics").text))
        return float(metrics["backup_failure"]) > float(metrics["last_backup"])

    with serve_with_http(host.data, "--console", "off") as broker:
        ottla("produce", "parcels", host.root / "lines", "-b", broker.address)
        assert (host.run_job(), is_alert_firing()) == (False, True)  # there is no repository yet

        host.shell(f"restic init\nmkdir {host.data}-backup")
        for hour in ("01", "02", "03"):
            host.shell(
                f"restic backup --tag ottla --time '2020-01-01 {hour}:00:00' {host.data}-backup {host.root}/etc/ottla"
            )
        segment = host.data / f"parcels-0/{0:020}.log"
        intact = segment.read_bytes()
        segment.write_bytes(intact.replace(b"two", b"six"))
        assert (host.run_job(), is_alert_firing(), len(host.snapshots())) == (False, True, 4)

        segment.write_bytes(intact)
        with subprocess.Popen(["restic", "backup", "--stdin"], stdin=subprocess.PIPE, env=host.environment) as killed:
            wait_until(lambda: list(host.root.glob("far/locks/" + "?" * 64)))
            killed.kill()
        assert (host.run_job(), is_alert_firing()) == (True, False)
    kept = host.snapshots()
    assert "2020-01-01T02:00" not in kept
    assert len([time for time in kept if not time.startswith("2020")]) == 2  # also the earlier one of today
    assert len(host.snapshots("--tag failed")) == 1


def test_failed_backups_do_not_take_the_place_of_the_last_good_one(host):
    unit = host.units / "ottla-backup.service"
    unit.write_text(re.sub(r"(--keep-daily|--keep-monthly) \d+", r"\1 2", unit.read_text()))  # a shorter fault will do
    job = unit.read_text()

    def run_job_on(day):
        unit.write_text(job.replace("restic backup", f"restic backup --time '2020-01-{day} 03:00:00'"))
        return host.run_job()

    host.shell("restic init")
    with serving([OTTLA, "serve", "--data", host.data, "--listen", "127.0.0.1:0"]) as broker:
        ottla("produce", "parcels", host.root / "lines", "-b", broker.address)
        assert run_job_on("01")
        segment = host.data / f"parcels-0/{0:020}.log"
        intact = segment.read_bytes()
        segment.write_bytes(intact.replace(b"two", b"six"))
        assert not run_job_on("29")
        segment.write_bytes(intact)
        assert run_job_on("30")
    assert host.snapshots() == ["2020-01-01T03:00", "2020-01-29T03:00", "2020-01-30T03:00"]
    assert host.snapshots("--tag failed") == ["2020-01-29T03:00"]


def test_the_job_can_keep_its_copy_on_the_disk_of_the_data(host, request):
    (drop_in,) = host.blocks("../reference/backups.md", request)
    host.shell(f"{drop_in}\nsystemd-analyze verify {host.units}/*.service\nrestic init")
    with serving([OTTLA, "serve", "--data", host.data, "--listen", "127.0.0.1:0"]):
        assert host.run_job()
    host.shell(f"restic restore latest --tag ottla --target drill\nottla backup verify drill{host.data}/.backup")
    assert not (host.data / ".backup").exists()


def test_the_latest_snapshot_is_never_a_failed_one_and_has_the_settings_of_the_host(host):
    settings = ("etc/systemd/system/ottla.service.d/local.conf", "etc/prometheus/rules.yml", "etc/default/prometheus")
    for name in settings:
        (host.root / name).parent.mkdir(exist_ok=True)
        (host.root / name).touch()
    host.shell("restic init")
    with serving([OTTLA, "serve", "--data", host.data, "--listen", "127.0.0.1:0"]) as broker:
        ottla("produce", "parcels", host.root / "lines", "-b", broker.address)
        assert host.run_job()
        whole = host.fetched_files()
        segment = host.data / f"parcels-0/{0:020}.log"
        segment.write_bytes(segment.read_bytes().replace(b"two", b"six"))
        assert not host.run_job()
    assert host.fetched_files().splitlines()[1:] == whole.splitlines()[1:]
    assert all(name in whole for name in settings)
    assert len(host.snapshots("--tag failed")) == 1


def test_the_snapshots_of_a_former_host_expire(host):
    unit = host.units / "ottla-backup.service"
    unit.write_text(re.sub(r"(--keep-daily|--keep-monthly) \d+", r"\1 1", unit.read_text()))
    host.shell("restic init\nrestic backup --host former --tag ottla --time '2020-01-01 03:00:00' lines")
    with serving([OTTLA, "serve", "--data", host.data, "--listen", "127.0.0.1:0"]):
        assert host.run_job()
    assert host.snapshots("--host former") == []
