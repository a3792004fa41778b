"""The manual's recipe for gunicorn, uWSGI and Celery loses no record while their workers are recycled and stopped."""

import fcntl
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.client.reading import committed_values
from tests.support.pages import ROOT
from tests.support.ports import find_free_port, is_open
from tests.support.process import launched, started

pytestmark = pytest.mark.soak

SOURCES = Path(__file__).parent / "clients" / "servers"
INSTALLED = ROOT / ".cache" / "interop" / f"servers-{sys.implementation.cache_tag}"
ORDERS = [str(number) for number in range(40)]


@pytest.fixture(scope="session")
def programs():
    """Install the programs beside the test's environment, whose Ottla they then import. uWSGI needs a C compiler."""
    requirements, done = SOURCES / "requirements.txt", INSTALLED / "requirements.txt"
    INSTALLED.parent.mkdir(parents=True, exist_ok=True)
    with INSTALLED.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # among pytest's workers
        if not done.exists() or done.read_text() != requirements.read_text():
            shutil.rmtree(INSTALLED, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "-q"]
            subprocess.run([*pip, "--target", INSTALLED, "-r", requirements], check=True)
            shutil.copy(requirements, done)


@pytest.fixture
def site(programs, tmp_path):
    """Yield a broker's address, and the options that start a program in the application's directory."""
    page = (ROOT / "docs/how-to/client-concurrency.md").read_text(encoding="utf-8")
    recipe = re.search(r"`events\.py`.*?```python\n(.*?)```", page, re.DOTALL)[1]
    with started(tmp_path / "data") as broker:
        # With this linger time, only the flush at a worker's exit delivers its records.
        arguments = f'"{broker.address}", settings=ProducerSettings(linger_ms=50_000)'
        recipe = recipe.replace('"localhost:9092"', arguments)
        (tmp_path / "events.py").write_text(f"from ottla.client import ProducerSettings\n{recipe}")
        shutil.copy(SOURCES / "shop.py", tmp_path)
        for name in ("queue", "done"):
            (tmp_path / name).mkdir()
        path = os.pathsep.join(map(str, [tmp_path, *sys.path, INSTALLED]))
        yield broker.address, {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": path}}


def stop(server):
    """Signal only the master, as a service manager does first."""
    server.process.terminate()
    assert server.process.wait(60) == 0
    assert "delivered" not in server.output


GUNICORN = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "--max-requests=7", "shop", "--bind"]
UWSGI = [INSTALLED / "bin/uwsgi", "--master", "--enable-threads", "--module=shop"]
UWSGI += ["--max-requests=7", "--min-worker-lifetime=0", "--hook-master-start=unix_signal:15 gracefully_kill_them_all"]
AT_IMPORT = ["env", "PUBLISH_AT_IMPORT=1"]
"""Unless the workers import the application themselves, each then inherits a producer."""


@pytest.mark.parametrize(
    "command",
    [
        [*AT_IMPORT, *GUNICORN],
        [*UWSGI, "--processes=2", "--http-socket"],
        [*AT_IMPORT, *UWSGI, "--lazy-apps", "--http-socket"],
    ],
    ids=["gunicorn", "uWSGI", "uWSGI with lazy apps"],
)
def test_a_web_server_delivers_every_record(site, command):
    (address, options), port = site, find_free_port()
    with launched([*command, f"127.0.0.1:{port}"], **options) as server:
        server.wait_until(lambda: is_open("127.0.0.1", port))
        served = Counter()
        for order in ORDERS:
            with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/?{order}", timeout=60) as response:
                served[response.headers["Worker"]] += 1
        recycled = [Path("/proc", pid) for pid, count in served.items() if count >= 7]
        assert recycled
        server.wait_until(lambda: not any(map(Path.exists, recycled)), "the end of the recycled workers")
        stop(server)
        assert sorted(committed_values(address, "orders"), key=int) == ORDERS


def test_celery_delivers_every_record(site, tmp_path):
    address, options = site
    submit = f"import shop; [shop.order.delay(number) for number in {ORDERS}]"
    subprocess.run([sys.executable, "-c", submit], check=True, **options)
    worker = ["worker", "--concurrency=2", "--max-tasks-per-child=7", "--prefetch-multiplier=20", "--without-mingle"]
    with launched([*AT_IMPORT, sys.executable, "-m", "celery", "-A", "shop", *worker], **options) as server:
        server.wait_until(lambda: len(list((tmp_path / "done").iterdir())) == len(ORDERS), "the tasks", seconds=180)
        stop(server)
        assert sorted(committed_values(address, "orders"), key=int) == ORDERS
