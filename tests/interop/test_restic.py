"""The off-site recipe of the backup guide, with a real restic. The test stands in for systemd, under another root."""

import os
import re
import shlex
import subprocess

import pytest

from tests.interop.brokers import OTTLA
from tests.released.snapshot import ottla
from tests.support.pages import ROOT, left_to
from tests.support.process import serving


@pytest.mark.soak
def test_the_nightly_job_and_the_drill_work(tmp_path, request):
    page, name = ROOT / "docs/operations/backup.md", f"tests/interop/test_restic.py::{request.node.name}"

    def moved(text):
        text = text.replace("/opt/ottla/bin/ottla", str(OTTLA)).replace(":19092", ":0")
        return re.sub(r"(?:(?<=[ =])|(?<=drill))/(?=etc/|var/)", f"{tmp_path}/", text)

    install, drill, serve = (moved(block.text) for block in left_to(page, name))
    units = [ROOT / word for word in install.split() if word.startswith("contrib/")]
    service, timer = (moved(unit.read_text()) for unit in units)
    variables = {"RESTIC_REPOSITORY": f"{tmp_path}/far", "RESTIC_PASSWORD": "test", "RESTIC_CACHE_DIR": f"{tmp_path}/c"}
    environment = os.environ | variables | {"PATH": f"{os.path.dirname(OTTLA)}:{os.environ['PATH']}"}

    def run(*lines):
        for line in lines:
            subprocess.run(shlex.split(line), cwd=tmp_path, env=environment, check=True, timeout=120)

    (tmp_path / "ottla-backup.service").write_text(service)
    (tmp_path / "ottla-backup.timer").write_text(timer)
    run("systemd-analyze verify ./ottla-backup.service ./ottla-backup.timer", "restic init")
    (tmp_path / "etc/ottla").mkdir(parents=True)
    (tmp_path / "etc/ottla/restic.env").touch()
    (properties := tmp_path / "etc/ottla/server.properties").write_text("log.retention.ms=-1\n")
    for hour in ("01", "02", "03"):  # another job's snapshots, which the unit's policy would thin out
        run(f"restic backup --time '2020-01-01 {hour}:00:00' ottla-backup.timer")
    (tmp_path / "lines").write_text("one\ntwo\n")
    data = tmp_path / "var/lib/ottla"
    with serving([OTTLA, "serve", properties, "--data", data, "--listen", "127.0.0.1:0"]) as broker:
        ottla("produce", "parcels", tmp_path / "lines", "-b", broker.address)
        properties.write_text("log.retention.ms=-1\nadvertised.listeners=PLAINTEXT://" + broker.address)
        run(*re.findall(r"(?m)^Exec\w+=(.*)", service))
    assert os.listdir(data.parent) == ["ottla"]
    assert len(os.listdir(tmp_path / "far/snapshots")) == 4

    run(*drill.splitlines())
    assert not list((tmp_path / "drill").rglob("restic.env"))
    with serving(shlex.split(serve), cwd=tmp_path, env=environment) as broker:
        assert ottla("consume", "parcels", "--until", "end", "-b", broker.address) == "one\ntwo\n"
