"""The manual's FastAPI services, under uvicorn."""

import os
import re
import runpy
import shlex
import signal
import subprocess
import sys
from contextlib import suppress

import httpx
from fastapi.testclient import TestClient
from prometheus_client.parser import text_string_to_metric_families

from ottla.client import TopicPartition
from ottla.client.sync import Admin
from tests.support.pages import ROOT, SHOWN_ADDRESS, SHOWN_REGISTRY, left_to
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import OTTLA

TEST = "tests/interop/clients/test_fastapi_service.py::test_the_manuals_service_survives_outages_and_stops_cleanly"
VIEW_TEST = "tests/interop/clients/test_fastapi_service.py::test_the_manuals_view_serves_the_latest_depots"


def test_the_manuals_service_survives_outages_and_stops_cleanly(ottla_broker, tmp_path):
    (block,) = left_to(ROOT / "docs/client/web-apps.md", TEST)
    (tmp_path / "service.py").write_text(block.text.replace(SHOWN_ADDRESS, ottla_broker.address))
    port, log = find_free_port(), tmp_path / "log"

    def get(path):
        return httpx.get(f"http://127.0.0.1:{port}/{path}", trust_env=False, timeout=60)

    def is_ok(path):
        with suppress(httpx.TransportError):
            return get(path).status_code == httpx.codes.OK

    def metrics():
        families = text_string_to_metric_families(get("metrics").text)
        return {(one.name, *one.labels.values()): one.value for family in families for one in family.samples}

    def charge(offset):
        ottla_broker.produce("orders", "coffee")
        wait_until(lambda: f"charging {offset}" in log.read_text(), "the handler starts", seconds=90)

    ottla_broker.create_topic("orders")
    ottla_broker.stop()
    command = [sys.executable, "-m", "uvicorn", "service:app", "--port", str(port), "--app-dir", tmp_path]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as service:
        try:
            wait_until(lambda: is_ok("live"), "the service starts without a broker", seconds=60)
            assert get("health").status_code == httpx.codes.SERVICE_UNAVAILABLE
            assert list(get("health").json()["detail"]) == ["membership"]
            assert metrics().items() >= {("consumer_healthy",): 0, ("consumer_problem", "membership"): 1}.items()
            ottla_broker.start()
            charge(0)
            ottla_broker.restart(crash=True)
            charge(1)
            ottla_broker.wait_for_zero_lag("billing", timeout=60)
            wait_until(lambda: is_ok("health"), "the service is in its group")
            per_partition = ("consumer_lag", "consumer_pending_records", "consumer_oldest_pending_seconds")
            idle = {("consumer_healthy",): 1} | {(name, "0", "orders"): 0 for name in per_partition}
            wait_until(lambda: metrics().items() >= idle.items(), "the metrics show an idle member")
            charge(2)
            service.send_signal(signal.SIGTERM)
            service.wait(60)
        finally:
            service.kill()
    assert "Application shutdown complete" in log.read_text()
    assert "Traceback" not in log.read_text()
    with Admin(ottla_broker.address) as admin:
        assert admin.groups.committed("billing")[TopicPartition("orders", 0)].offset == 3
        assert not admin.groups.describe(["billing"])["billing"].members


def test_the_manuals_view_serves_the_latest_depots(ottla_broker, tmp_path):
    create, service = left_to(ROOT / "docs/client/table-view.md", VIEW_TEST)
    (load,) = re.findall(r"`(ottla produce depots .*?)`", (ROOT / "docs/client/schemas.md").read_text())
    (tmp_path / "app").mkdir()
    (tmp_path / "app/models.py").write_text("import pydantic\nclass Depot(pydantic.BaseModel):\n id: str\n city: str")
    (tmp_path / "depots.csv").write_text("id,city\nD01,Bonn\nD02,Ulm\n")
    addresses = {"OTTLA_BOOTSTRAP": ottla_broker.address, "OTTLA_REGISTRY": ottla_broker.registry_url}
    for line in (create.text, load):
        subprocess.run([*OTTLA, *shlex.split(line)[1:]], cwd=tmp_path, env=os.environ | addresses, check=True)
    program = service.text.replace(SHOWN_ADDRESS, ottla_broker.address)
    (tmp_path / "depots.py").write_text(program.replace(SHOWN_REGISTRY, ottla_broker.registry_url))
    with TestClient(runpy.run_path(tmp_path / "depots.py")["app"]) as web:
        assert web.get("/depots/D01").json() == "Bonn"
        ottla_broker.produce("depots", None, key="D01")
        wait_until(lambda: web.get("/depots/D01").status_code == httpx.codes.NOT_FOUND)
