"""The manual's FastAPI service, under uvicorn."""

import signal
import subprocess
import sys
from contextlib import suppress

import httpx

from ottla.client import TopicPartition
from ottla.client.sync import Admin
from tests.support.pages import ROOT, SHOWN_ADDRESS, left_to
from tests.support.polling import wait_until
from tests.support.ports import find_free_port

TEST = "tests/interop/clients/test_fastapi_service.py::test_the_manuals_service_survives_outages_and_stops_cleanly"


def test_the_manuals_service_survives_outages_and_stops_cleanly(ottla_broker, tmp_path):
    (block,) = left_to(ROOT / "docs/how-to/client-process.md", TEST)
    (tmp_path / "service.py").write_text(block.text.replace(SHOWN_ADDRESS, ottla_broker.address))
    port, log = find_free_port(), tmp_path / "log"

    def is_healthy():
        with suppress(httpx.TransportError):
            return httpx.get(f"http://127.0.0.1:{port}/health", trust_env=False).status_code == httpx.codes.OK

    def charge(offset):
        ottla_broker.produce("orders", "coffee")
        wait_until(lambda: f"charging {offset}" in log.read_text(), "the handler starts", seconds=90)

    ottla_broker.create_topic("orders")
    ottla_broker.stop()
    command = [sys.executable, "-m", "uvicorn", "service:app", "--port", str(port), "--app-dir", tmp_path]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as service:
        try:
            wait_until(is_healthy, "the service starts without a broker", seconds=60)
            ottla_broker.start()
            charge(0)
            ottla_broker.restart(crash=True)
            charge(1)
            ottla_broker.wait_for_zero_lag("billing", timeout=60)
            assert is_healthy()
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
