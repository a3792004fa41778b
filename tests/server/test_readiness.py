"""A broker that cannot serve its clients logs the cause and tells `ottla ready` and its supervisor."""

import os
import socket
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from ottla.common.config.replication import REPLICATION_FACTORS, replication_problems
from tests.support.polling import wait_until
from tests.support.process import OTTLA, SECONDS, command, refused, serving

pytestmark = pytest.mark.slow


@contextmanager
def supervised(directory, *settings, is_abstract=False, program=OTTLA):
    """Run a broker as systemd does. `log` is set once it has stopped."""
    with tempfile.TemporaryDirectory() as sockets, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("\0" * is_abstract + f"{sockets}/notify")
        systemd.settimeout(SECONDS)
        arguments = [*command(directory, *settings, program=program), "--health-socket", f"{sockets}/health"]
        environment = {**os.environ, "NOTIFY_SOCKET": "@" * is_abstract + f"{sockets}/notify"}
        with serving(arguments, env=environment) as process:
            notification = systemd.recv(4096).decode()
            broker = SimpleNamespace(health=f"{sockets}/health", notification=notification, address=process.address)
            broker.receive = lambda: systemd.recv(4096).decode()
            yield broker
            process.stop()
            broker.log = process.printed
        assert systemd.recv(4096) == b"STOPPING=1"
        assert systemd.recv(4096) == b"STATUS=shutdown requested"


def ottla(*words):
    done = subprocess.run([sys.executable, "-m", "ottla", *words], capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


def probe(*words):
    """Run `ottla ready`. Returns None if a busy machine used up its timeout before the first response."""
    code, message = ottla("ready", *words)
    return None if "no response within" in message else (code, message)


def assert_not_ready(broker, cause):
    assert cause in broker.notification
    for words in (["-b", broker.address, "--timeout", "3"], ["--socket", broker.health, "--timeout", "1"]):
        code, message = wait_until(partial(probe, *words), "a response within the timeout")
        assert (code, cause in message) == (1, True), message


def test_a_healthy_broker_is_ready_until_it_stops(tmp_path):
    with supervised(tmp_path, is_abstract=sys.platform == "linux") as broker:
        assert broker.notification == "READY=1\nSTATUS=ready"
        assert ottla("ready", "-b", broker.address)[0] == ottla("ready", "--socket", broker.health)[0] == 0
    assert "not ready" not in broker.log
    assert ottla("ready", "--socket", broker.health, "--timeout", "0.1")[0] == 3


@pytest.mark.parametrize("setting", ["offsets.topic.replication.factor", "transaction.state.log.replication.factor"])
def test_an_unreachable_replication_factor_fails_readiness(tmp_path, setting):
    with supervised(tmp_path, f"{setting}=3") as broker:
        assert_not_ready(broker, f"{setting} is 3")
    assert f"{setting} is 3" in broker.log


def test_the_factor_of_an_existing_topic_does_not_matter():
    factors = dict.fromkeys(REPLICATION_FACTORS, 3)
    assert len(replication_problems(factors, 1, ())) == 4
    assert replication_problems(factors, 3, ()) == []
    (problem,) = replication_problems(factors, 1, {"__consumer_offsets", "__transaction_state", "__share_group_state"})
    assert "default.replication.factor" in problem


def test_a_changed_node_id_fails_readiness_until_it_is_restored(tmp_path):
    with supervised(tmp_path) as broker:
        assert ottla("topics", "create", "orders", "-b", broker.address)[0] == 0
    assert refused(command(tmp_path, "node.id=2"))[0] == 1
    meta = tmp_path / "meta.properties"
    original = meta.read_text()

    meta.write_text(original.replace("node.id=1", "node.id=2"))
    with supervised(tmp_path, "node.id=2") as broker:
        assert_not_ready(broker, "no leader")
    assert "orders-0 is assigned to [1] and node.id is 2" in broker.log

    meta.write_text(original)
    with supervised(tmp_path) as broker:
        assert ottla("ready", "-b", broker.address)[0] == 0


def test_the_status_for_systemd_follows_an_outage_and_its_end(tmp_path):
    flag = tmp_path / "outage"
    code = f"""
import os
from ottla.server import server
from ottla.cli import main
from ottla.cli.serve import supervisor
supervisor.STATUS_SECONDS = 0.01
server.Server.readiness_problems = lambda _: ["a\\nMAINPID=1", "é" * 5000] if os.path.exists({str(flag)!r}) else []
main.main()
"""
    with supervised(tmp_path / "data", program=(sys.executable, "-c", code)) as broker:
        flag.touch()
        status = broker.receive()
        assert status.startswith("STATUS=not ready: a\\nMAINPID=1. éé")
        assert len(status.encode()) < 4000
        flag.unlink()
        assert broker.receive() == "STATUS=ready"


def test_the_status_for_systemd_tells_of_a_blocked_event_loop(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    code = f"""
import asyncio, os
from ottla.cli import main
from ottla.cli.serve import supervisor, watchdog
report_started = supervisor.Systemd.report_started
def report_and_block(self, problems):
    report_started(self, problems)
    watchdog.TICK_SECONDS = 0.01
    asyncio.get_running_loop().call_soon(block)
def block():
    os.open({str(pipe)!r}, os.O_RDONLY)
    watchdog.TICK_SECONDS = 1
supervisor.STATUS_SECONDS = 0.01
supervisor.Systemd.report_started = report_and_block
main.main()
"""
    with supervised(tmp_path / "data", program=(sys.executable, "-c", code)) as broker:
        assert broker.receive().startswith("STATUS=not ready: a system call blocks")
        pipe.write_text("")
        assert broker.receive() == "STATUS=ready"
