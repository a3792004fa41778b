"""The manual's `LazyProducer` delivers each record once, while real servers fork, recycle and stop their workers."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.client.reading import committed_values
from tests.support.packages import installed
from tests.support.pages import ROOT
from tests.support.ports import find_free_port, is_open
from tests.support.process import launched, started

SOURCES = Path(__file__).parent / "clients" / "servers"
ORDERS = [str(number) for number in range(40)]


@pytest.fixture
def site(tmp_path):
    """Yield a broker's address, and the options that start a program in the application's directory."""
    page = (ROOT / "docs/client/web-apps.md").read_text(encoding="utf-8")
    events = re.search(r"`events\.py`.*?```python\n(.*?)```", page, re.DOTALL)[1]
    with started(tmp_path / "data") as broker:
        # With this linger time, only the flush at a worker's exit delivers its records.
        arguments = f'"{broker.address}", settings=ProducerSettings(linger_ms=50_000)'
        events = events.replace('"localhost:9092"', arguments)
        (tmp_path / "events.py").write_text(f"from ottla.client import ProducerSettings\n{events}")
        shutil.copytree(SOURCES, tmp_path, dirs_exist_ok=True)
        path = os.pathsep.join(map(str, [tmp_path, *sys.path]))
        yield broker.address, {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": path}}


@pytest.fixture
def full_site(site):
    """The same, with uWSGI, Celery and Django."""
    packages, environment = installed(SOURCES / "requirements.txt"), site[1]["env"]
    environment["PYTHONPATH"] += f"{os.pathsep}{packages}"
    environment["PATH"] += f"{os.pathsep}{packages / 'bin'}"
    return site


def stop(server):
    """Signal only the master, as a service manager does first."""
    server.process.terminate()
    assert server.process.wait(60) == 0
    assert "delivered" not in server.output
    assert "Traceback" not in server.output


def stored_orders(address):
    return sorted(committed_values(address, "orders"), key=int)


def order_from(port, order):
    """Return the process id of the worker that took the order."""
    with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/?{order}", timeout=60) as response:
        return response.headers["Worker"]


GUNICORN = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "--no-control-socket", "shop"]
UWSGI = ["uwsgi", "--master", "--enable-threads", "--module=shop"]
UWSGI += ["--hook-accepting=print:ready"]  # each worker logs "(accepting)" as it runs this hook
UWSGI += ["--max-requests=7", "--min-worker-lifetime=0", "--hook-master-start=unix_signal:15 gracefully_kill_them_all"]
AT_IMPORT = ["env", "PUBLISH_AT_IMPORT=1"]
"""Unless the workers import the application themselves, each then inherits a producer."""


@pytest.mark.parametrize(
    "command",
    [
        pytest.param([*GUNICORN, "-k", "gevent"], id="gevent"),
        pytest.param([*AT_IMPORT, *GUNICORN, "-k", "gevent"], id="gevent, used at import", marks=pytest.mark.soak),
        pytest.param(
            [*AT_IMPORT, "PATCH_AT_IMPORT=1", *GUNICORN, "-k", "gevent"],
            id="gevent, patched at import",
            marks=pytest.mark.soak,
        ),
        pytest.param([*AT_IMPORT, *GUNICORN, "--threads=8"], id="threads", marks=pytest.mark.soak),
    ],
)
def test_gunicorn_delivers_the_records_of_concurrent_first_requests(site, command):
    (address, options), port = site, find_free_port()
    with launched([*command, f"--bind=127.0.0.1:{port}"], **options) as server, ThreadPoolExecutor(20) as clients:
        server.wait_until(lambda: server.output.count("Booting worker") == 2)
        list(clients.map(lambda order: order_from(port, order), ORDERS))
        stop(server)
    assert stored_orders(address) == ORDERS
    if "PUBLISH_AT_IMPORT=1" in command:
        assert committed_values(address, "started") == ["at import"]


@pytest.mark.soak
@pytest.mark.parametrize(
    "command",
    [
        [*AT_IMPORT, *GUNICORN, "--max-requests=7", "--bind"],
        [*UWSGI, "--processes=2", "--http-socket"],
        [*AT_IMPORT, *UWSGI, "--lazy-apps", "--http-socket"],
    ],
    ids=["gunicorn", "uWSGI", "uWSGI with lazy apps"],
)
def test_recycled_web_workers_deliver_every_record(full_site, command):
    (address, options), port = full_site, find_free_port()
    with launched([*command, f"127.0.0.1:{port}"], **options) as server:
        server.wait_until(lambda: is_open("127.0.0.1", port))
        served = Counter(order_from(port, order) for order in ORDERS)
        recycled = [Path("/proc", pid) for pid, count in served.items() if count >= 7]
        assert recycled
        server.wait_until(lambda: not any(map(Path.exists, recycled)), "the end of the recycled workers")
        if "uwsgi" in command:  # a worker that is still starting misses the signal, and its master then waits forever
            workers = 2 if "--processes=2" in command else 1

            def have_successors():
                ended = server.output.count("killed successfully")  # uWSGI may recycle more workers than we count
                return ended >= len(recycled) and server.output.count("(accepting)") == workers + ended

            server.wait_until(have_successors, "their successors")
        stop(server)
    assert stored_orders(address) == ORDERS


@pytest.mark.soak
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
def test_celery_delivers_every_record(full_site, tmp_path, pool):
    address, options = full_site
    for name in ("queue", "done"):
        (tmp_path / name).mkdir()
    submit = f"import tasks; [tasks.order.delay(number) for number in {ORDERS}]"
    subprocess.run([sys.executable, "-c", submit], check=True, **options)
    worker = ["worker", "--concurrency=2", "--max-tasks-per-child=7", "--prefetch-multiplier=20", "--without-mingle"]
    with launched(
        [*AT_IMPORT, sys.executable, "-m", "celery", "-A", "tasks", *worker, "-P", pool], **options
    ) as server:
        server.wait_until(lambda: len(list((tmp_path / "done").iterdir())) == len(ORDERS), "the tasks", seconds=180)
        stop(server)
    assert stored_orders(address) == ORDERS


@pytest.mark.soak
def test_a_django_command_delivers_its_records_and_others_need_no_broker(full_site, tmp_path):
    address, options = full_site

    def manage(*arguments):
        done = subprocess.run([sys.executable, "manage.py", *arguments], capture_output=True, check=False, **options)
        assert (done.returncode, done.stderr) == (0, b"")

    manage("publish", *ORDERS)
    assert stored_orders(address) == ORDERS
    events = tmp_path / "events.py"
    events.write_text(events.read_text().replace(address, f"127.0.0.1:{find_free_port()}"))
    manage("check")
