"""The fixture and the sync clients beside tools that patch the test's process, and the child process's lifetime."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest

from ottla.client import sync
from ottla.errors import KafkaStorageError
from ottla.testing import EmbeddedBroker
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow

EXERCISE = """
import asyncio, os, pytest
from contextlib import ExitStack, contextmanager
from unittest import mock
from ottla.client import sync
from ottla.client.config.properties import ClientProperties

def exercise(broker):
    config = broker.client_config("ottla")
    broker.create_topic("t")
    fault = broker.faults.error("Produce", "NOT_ENOUGH_REPLICAS", times=1)
    with sync.Producer(**config) as producer:
        producer.send("t", b"x")
    with sync.Consumer(**config, group="g", enable_auto_commit=True) as consumer:
        consumer.subscribe("t")
        assert consumer.next_record(60_000).value == b"x"
        assert consumer.next_record(10) is None
        consumer.commit()
    with sync.ShareConsumer(**config, group="workers") as worker:
        worker.subscribe("t")
        assert worker.next_record(10) is None
    broker.restore(broker.snapshot())
    broker.wait_for_zero_lag("g")
    with pytest.raises(TimeoutError, match=r"offsets 0..1\\)$"):
        broker.wait_for_records("t", 2, timeout=0.02)
    with pytest.raises(TimeoutError):
        asyncio.run(broker.wait_for_records_async("t", 2, timeout=0.02))
    assert fault.hits == 1
"""

PATCHED = """
import sys, freezegun, time_machine
from pyfakefs.fake_filesystem_unittest import Patcher

sys.modules["pandas"] = None  # pyfakefs would import it, which crashes the interpreter under freezegun

@contextmanager
def mocked(*names, **options):
    with ExitStack() as stack:
        yield [stack.enter_context(mock.patch(name, **options)) for name in names]

@contextmanager
def everything():
    with freezegun.freeze_time("2020-01-01"), Patcher(), mock.patch.dict(os.environ, clear=True):
        with mocked("threading.Thread.start", "subprocess.Popen", "time.sleep"):
            yield

TOOLS = {
    "first-broker": everything,
    "freezegun": lambda: freezegun.freeze_time("2100-01-01"),
    "past": lambda: time_machine.travel(1e9, tick=False),
    "future": lambda: time_machine.travel(4e9),
    "clock": lambda: mocked("time.time", "time.monotonic", return_value=1.0),
    "threads": lambda: mocked("threading.Thread"),
    "files": Patcher,
}

@pytest.fixture(params=TOOLS)
def patched(request):
    with TOOLS[request.param]():
        yield

def test_plain(patched, ottla_broker):
    exercise(ottla_broker)

@pytest.mark.ottla(secure=True)
def test_secure(ottla_broker):
    exercise(ottla_broker)  # pyfakefs unloads what is first imported under it
    ottla_broker.reset()
    with everything():
        exercise(ottla_broker)

def test_travel_expires_nothing(ottla_session_broker):
    exercise(ottla_session_broker)
    with time_machine.travel(4e9):
        ottla_session_broker.advance(2)
    assert list(ottla_session_broker.lag("g").values()) == [0]

@pytest.mark.filterwarnings("ignore:.*fork")
def test_fork(ottla_broker):
    resume, proceed = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.read(resume, 1)
            exercise(ottla_broker)
            ottla_broker.close()
            os._exit(0)
        finally:
            os._exit(1)
    ottla_broker.restart()
    os.write(proceed, b"x")
    assert os.waitpid(pid, 0)[1] == 0
    assert ottla_broker.topics() == ["t"]
"""

LATE_IMPORTS = """
import pytest

def test_without_a_broker(fs_module): ...

@pytest.mark.parametrize("offset", [0, 1])
def test_it(fs_module, ottla_session_broker, ottla_broker, offset):
    from ottla.client import sync
    with sync.Producer(ottla_session_broker.address) as producer:
        assert producer.send("t", b"x").offset == offset
    ottla_broker.restore(ottla_session_broker.snapshot())
"""

GEVENT = """
import gevent

def test_it(ottla_broker):
    gevent.spawn_later(0.01, ottla_broker.produce, "late", "x")
    ottla_broker.wait_for_records("late")
    exercise(ottla_broker)
"""


def test_patched_time_threads_and_files(run_pytest):
    output = run_pytest(EXERCISE + PATCHED, "--tb=short", "-pfakefs", "-ptimeout", "--timeout=60")
    assert "\n10 passed" in output, output


def test_first_imports_under_pyfakefs(run_pytest):
    output = run_pytest(LATE_IMPORTS, "--tb=short", "-pfakefs")
    assert "\n3 passed" in output, output


def test_gevent(run_pytest):
    output = run_pytest(EXERCISE + GEVENT, "--tb=short", launcher=("-m", "gevent.monkey", "--module"))
    assert "\n1 passed" in output, output


def test_the_brokers_log_goes_to_the_report_instead_of_caplog(caplog):
    caplog.set_level("DEBUG")
    with EmbeddedBroker() as other, EmbeddedBroker({"offsets.topic.replication.factor": 3}) as broker:
        assert "offsets.topic.replication.factor" in broker.report()
        assert "warnings" not in other.report()
    assert caplog.records == []


def test_relative_paths_follow_the_tests_directory(ottla_broker, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with EmbeddedBroker({"log.dirs": "data"}):
        assert (tmp_path / "data/meta.properties").exists()


def test_a_relative_directory_stays_where_the_broker_started(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with EmbeddedBroker({"log.dirs": "data"}) as broker:
        broker.produce("t", "kept")
        monkeypatch.chdir(tmp_path / "data")
        broker.restart()
        assert broker.topics() == ["t"]


def test_the_broker_does_not_call_a_mock_of_the_clock(ottla_broker):
    with mock.patch("ottla.testing.process.parent_clock.time") as patched:  # other threads keep the real module
        ottla_broker.produce("t", "x", timestamp_ms=100_000)
    patched.time.assert_not_called()


def test_a_mocked_process_id_is_not_taken_for_a_fork(ottla_broker):
    with sync.Producer(ottla_broker.address) as producer, mock.patch("os.getpid", return_value=0):
        assert producer.send("t", b"x").offset == 0


def test_threads_get_their_own_results(ottla_broker):
    values = [bytes([number]) * 300_000 for number in range(20)]
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda value: ottla_broker.produce("t", value).value, values)) == values


def test_faults_and_the_clock_work_before_start_and_after_close():
    broker = EmbeddedBroker()
    fault, started_ms = broker.faults.disk_full(), broker.now_ms
    broker.advance(1000)
    with broker, pytest.raises(KafkaStorageError):
        broker.produce("t", "x")
    fault.hits = 7
    assert (list(broker.faults), fault.hits, fault.is_active) == ([fault], 7, True)
    assert broker.now_ms >= started_ms + 1_000_000


OWNER = """
import os, signal, sys
from ottla.testing import EmbeddedBroker

first = EmbeddedBroker().start()
os.kill(first._process.pid, signal.SIGSTOP)
os.waitpid(first._process.pid, os.WUNTRACED)
signal.signal(signal.SIGALRM, signal.default_int_handler)
try:
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    first.report()
except KeyboardInterrupt:
    os.kill(first._process.pid, signal.SIGCONT)
assert first.topics() == [], "this is the result of the interrupted call"

os.kill(first._process.pid, signal.SIGKILL)
assert "has ended" in first.report()
first.close()
second = EmbeddedBroker().start()
if os.fork():
    print(second.directory, flush=True)
else:
    os.close(2)
sys.stdin.read()
"""


def test_the_child_survives_interrupts_is_replaced_and_ends_with_a_killed_parent(tmp_path):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    environment = {**os.environ, "TMPDIR": str(tmp_path), "PYTHONWARNINGS": "ignore:This process"}  # about the fork
    with subprocess.Popen([sys.executable, "-c", OWNER], text=True, env=environment, **pipes) as owner:
        line = owner.stdout.readline()
        assert line, owner.stderr.read()
        assert Path(line.strip()).exists()
        owner.send_signal(signal.SIGKILL)  # its fork still holds the control socket
        wait_until(lambda: not Path(line.strip()).exists())
        assert owner.stderr.read() == ""  # ends when the child has exited
