"""Real processes on Windows: Ctrl-C, kills, pipes and children."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE

import confluent_kafka
import pytest

from ottla.client.sync import Consumer
from tests.support.polling import wait_until
from tests.support.ports import is_open
from tests.support.process import OTTLA, command, launched, refused, serving, started
from tests.support.registry import FREE, WEIGHT, avro, json_schema, protobuf, wait_for_api
from tests.support.web import request, serve_with_http
from tests.support.windows import is_running, press

TEXT = "žluťoučký 馬 \x1a\n".encode()


def ottla(*arguments, **options):
    done = subprocess.run([*OTTLA, *map(str, arguments)], capture_output=True, check=False, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def is_listening(address):
    host, port = address.removeprefix("http://").split(":")
    return is_open(host, int(port))


def test_acknowledged_records_survive_a_kill_and_ctrl_c_stops_cleanly(tmp_path):
    data, values, errors = tmp_path / "dätä 馬", [b"%d\r\n\x1a" % number * 200 for number in range(300)], []
    with started(data, "num.partitions=8") as broker:
        producer = confluent_kafka.Producer({"bootstrap.servers": broker.address, "log_level": 0})
        for number, value in enumerate(values):
            producer.produce("t", value, partition=number % 8, on_delivery=lambda error, _: errors.append(error))
            if number % 30 == 29:
                producer.flush(30)
        assert errors == [None] * len(values)
        del producer
    for arguments in ([*OTTLA, "serve", "--read-only", data, "--listen", FREE], command(data)):
        assert not (data / ".kafka_cleanshutdown").exists()
        with serving(arguments) as broker:
            with Consumer(broker.address) as consumer:
                consumer.assign_topics("t")
                consumer.seek_to_beginning()
                assert {consumer.next_record(30_000).value for _ in values} == set(values)
            assert broker.stop(signal.SIGINT) == 0
    assert (data / ".kafka_cleanshutdown").exists()
    ottla("storage", "verify", data)
    assert b"offset" in ottla("dump-log", data / "t-0").lower()


def test_a_port_and_a_directory_in_use_are_refused(tmp_path):
    with started(tmp_path / "first") as broker:
        code, message = refused(command(tmp_path / "second", listen=broker.address))
        assert (code, "in use" in message) == (1, True), message
        code, message = refused(command(tmp_path / "first"))
        assert (code, "another" in message) == (1, True), message


def test_the_console_and_registry_work_and_end_with_a_killed_broker(tmp_path):
    with serve_with_http(tmp_path, "--registry", FREE) as broker:
        api = wait_for_api(broker)
        schemas = [avro("A", WEIGHT), json_schema("J", {"a": "string"}), protobuf("p", "int32 weight = 1;")]
        assert [api.register(f"s{number}", schema) for number, schema in enumerate(schemas)] == [1, 2, 3]
        api.error("POST", "/subjects/bad/versions", protobuf("p", "int32 weight;"), saying="line 1")
        assert "s2" in request(broker, "/schemas").text
        assert request(broker, "/metrics").status == request(broker, "/readyz").status == 200
        assert "WARN" not in broker.printed and "ERROR" not in broker.printed
    wait_until(lambda: not is_listening(api.url) and not is_listening(broker.url))


def test_pipes_carry_utf8_and_plain_newlines(ottla_broker):
    ottla("produce", "t", "-b", ottla_broker.address, input=TEXT)
    assert ottla("consume", "t", "--until", "end", "-b", ottla_broker.address) == TEXT
    assert ottla("topics", "list", "-b", ottla_broker.address).endswith(b"\n")
    failed = subprocess.run([*OTTLA, "馬"], capture_output=True, check=False)
    assert ("馬".encode() in failed.stderr, b"\r" in failed.stderr) == (True, False)


def test_consume_ends_quietly_when_its_reader_does(ottla_broker):
    ottla_broker.produce("t", bytes(100_000))
    with launched([*OTTLA, "consume", "t", "--until", "end", "-b", ottla_broker.address], stdout=PIPE) as consume:
        with consume.process.stdout as output:
            output.read(1)
        assert (consume.process.wait(30), consume.printed) == (0, "")


def test_ctrl_c_stops_consume_while_its_reader_stalls(ottla_broker):
    for _ in range(30):
        ottla_broker.produce("t", bytes(3000))
    arguments = [*OTTLA, "consume", "t", "--until", "end", "-b", ottla_broker.address]
    with launched(arguments, stdout=PIPE, bufsize=0) as consume, consume.process.stdout as output:
        first = output.read(1)
        assert consume.stop(signal.SIGINT, seconds=20) == 130
        count = (first + output.read()).count(b"\n")
        assert f"stopped after {count} record" in consume.printed


def test_ctrl_break_stops_produce_while_its_input_is_idle(ottla_broker):
    ottla_broker.create_topic("t")
    with launched([*OTTLA, "produce", "t", "-b", ottla_broker.address], stdin=PIPE, bufsize=0) as produce:
        with produce.process.stdin as stream:
            stream.write(b"one\n")
            ottla_broker.wait_for_records("t", 1, timeout=30)
            assert produce.stop(signal.SIGBREAK, seconds=20) == 128 + signal.SIGBREAK
        assert "1 record in" in produce.printed


def test_run_finds_a_batch_file_and_returns_its_exit_code(tmp_path):
    (tmp_path / "tool.cmd").write_text(f'@"{sys.executable}" -m ottla topics list\n@exit /b 7\n')
    environment = os.environ | {"PATH": f"{tmp_path};{os.environ['PATH']}"}
    arguments = [*OTTLA, "run", "--secure", "-t", "orders", "tool"]
    done = subprocess.run(arguments, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, "orders" in done.stdout) == (7, True), done.stderr


def test_run_waits_for_its_command_after_ctrl_c_and_takes_it_along_when_killed():
    program = "import os, sys; print(os.getpid(), os.environ['OTTLA_BOOTSTRAP'], flush=True); sys.stdin.read()"
    with launched([*OTTLA, "run", "--", sys.executable, "-c", program], stdin=PIPE) as run, run.process.stdin:
        pid, address = run.wait_for_output(r"^(\d+) (\S+)\s").groups()
        press(run.process, signal.SIGINT)
        ottla("topics", "list", "-b", address)
        assert is_running(int(pid))
        run.kill()
        wait_until(lambda: not is_running(int(pid)))


PATCHED_TEST = """
import os
from unittest import mock

import freezegun
from pyfakefs.fake_filesystem_unittest import Patcher

from ottla.testing import EmbeddedBroker

def test_it():
    with freezegun.freeze_time("2020-01-01"), Patcher(), mock.patch.dict(os.environ, clear=True):
        with mock.patch("subprocess.Popen"), mock.patch("socket.socket"), EmbeddedBroker() as broker:
            broker.produce("t", b"value")
            assert broker.wait_for_records("t", 1)[0].value == b"value"
"""


def test_the_first_broker_starts_although_everything_is_patched(tmp_path):
    (tmp_path / "test_it.py").write_text(PATCHED_TEST)
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    arguments = [sys.executable, "-m", "pytest", "--tb=short", "-pottla.testing.plugin"]
    done = subprocess.run(arguments, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


HANGING_TEST = """
import time

def test_it(ottla_broker):
    ottla_broker.produce("t", b"value")
    print(f"child {ottla_broker._process.pid} {ottla_broker.directory}", flush=True)
    time.sleep(100)
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGBREAK], ids=["kill", "Ctrl-Break"])
def test_no_child_and_no_data_outlives_pytest(tmp_path, number):
    (tmp_path / "test_it.py").write_text(HANGING_TEST)
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    arguments = [sys.executable, "-m", "pytest", "-s", "-pottla.testing.plugin"]
    with launched(arguments, cwd=tmp_path, env=environment) as tests:
        pid, directory = tests.wait_for_output(r"child (\d+) (.+?)\r?\n").groups()
        assert is_running(int(pid)) and Path(directory).is_dir()
        tests.stop(number)
    wait_until(lambda: not is_running(int(pid)))
    assert not Path(directory).exists()
