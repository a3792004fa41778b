"""`ottla run`."""

import os
import pty
import shlex
import signal
import subprocess
import sys

import pytest

from ottla.cli.common.client_config import _temporary_login
from ottla.cli.registry import run_command
from ottla.client.config.properties import ClientProperties
from ottla.testing.cluster import broker_in_thread
from tests.support.pages import OTTLA
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow

GRACEFUL = """
import os, signal, socket, sys, time
seen = []
for number in (signal.SIGTERM, signal.SIGINT):
    signal.signal(number, lambda number, _: seen.append(number))
print("ready", flush=True)
while not seen:
    time.sleep(0.01)
time.sleep(0.2)
socket.create_connection(tuple(os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(":"))).close()
sys.exit(sum(seen))
"""
COMMAND = [*OTTLA, "run", "--", sys.executable, "-c", GRACEFUL]


def test_the_command_gets_topics_and_credentials(capfd):
    script = f'test "$MINE" = "$OTTLA_BOOTSTRAP" && {shlex.join(OTTLA)} topics list --config "$OTTLA_JAVA_CONFIG"'
    assert run_command(["run", "--secure", "-t", "orders:3", "-e", "MINE", "sh", "-c", script]) == 0
    assert "orders" in capfd.readouterr().out


def test_commands_use_the_credentials_only_for_the_temporary_broker(capfd):
    with broker_in_thread() as other:
        script = f"{shlex.join(OTTLA)} topics list && {shlex.join(OTTLA)} topics list -b {other.address}"
        assert run_command(["run", "--secure", "-t", "orders", "sh", "-c", script]) == 0
    assert "orders" in capfd.readouterr().out


def test_the_credentials_apply_to_any_nodes_of_the_temporary_cluster(tmp_path, monkeypatch):
    file = tmp_path / "client.properties"
    file.write_text("bootstrap.servers=127.0.0.1:1,127.0.0.1:2,127.0.0.1:3\nsecurity.protocol=SASL_SSL\n")
    monkeypatch.setenv("OTTLA_JAVA_CONFIG", str(file))
    own = ["127.0.0.1:2", "localhost:3, SASL_SSL://127.0.0.1:1"]
    others = ["127.0.0.1:4", "127.0.0.1:1,127.0.0.1:4", "127.0.0.1:4,SSL://127.0.0.1:1", None]
    assert [each for each in own + others if _temporary_login(ClientProperties({"bootstrap.servers": each}))] == own


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("sh -c 'exit 7'", 7, ""),
        ("sh -c 'kill -9 $$'", 137, ""),
        ("./no-such-program", 127, "cannot run"),
        ("/", 126, "cannot run"),
        ("-o num.partition=3 true", 2, "did you mean 'num.partitions'"),
        ("-t a:b true", 2, "NAME[:PARTITIONS]"),
        ("-t a:0 true", 2, "partitions"),
        ("-e A=B true", 2, "variable name"),
    ],
)
def test_exit_codes(capfd, words, code, message):
    assert run_command(["run", *shlex.split(words)]) == code
    out, err = capfd.readouterr()
    assert (out, err.count("\n")) == ("", bool(message))
    assert message in err


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_is_forwarded_and_the_broker_outlives_the_command(tmp_path, number):
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(COMMAND, stdout=subprocess.PIPE, env=environment, start_new_session=True) as process:
        process.stdout.readline()
        process.send_signal(number)
    assert (process.returncode, list(tmp_path.iterdir())) == (number, [])


@pytest.mark.parametrize("kill", [os.killpg, os.kill])
def test_a_killed_run_deletes_its_own_files_but_no_given_log_directory(tmp_path, kill):
    command = [*OTTLA, "run", "-o", f"metadata.log.dir={tmp_path}/kept", "--", "sh", "-c", "echo ready; exec cat"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=environment, start_new_session=True, **pipes) as process:
        assert process.stdout.readline() == b"ready\n"
        assert list(tmp_path.glob("ottla-*"))
        kill(process.pid, signal.SIGKILL)
        wait_until(lambda: os.listdir(tmp_path) == ["kept"], "the temporary files are deleted")


def test_ctrl_c_reaches_the_command_once():
    ours, theirs = pty.openpty()
    login = [sys.executable, "-c", "import os, sys; os.login_tty(0); os.execv(sys.argv[1], sys.argv[1:])"]
    with open(ours, "r+b", buffering=0) as terminal, subprocess.Popen([*login, *COMMAND], stdin=theirs) as process:
        os.close(theirs)
        terminal.readline()
        terminal.write(b"\x03")
    assert process.returncode == signal.SIGINT


@pytest.mark.parametrize("kill", [os.killpg, os.kill])
def test_a_sigint_that_kills_the_command_kills_the_wrapper_after_its_cleanup(tmp_path, kill):
    """A shell stops its script after Ctrl-C only if the interrupted program has died of the signal."""
    command = [*OTTLA, "run", "--", "sh", "-c", "echo ready; exec sleep 60"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment, start_new_session=True) as process:
        process.stdout.readline()
        kill(process.pid, signal.SIGINT)
    assert (process.returncode, list(tmp_path.iterdir())) == (-signal.SIGINT, [])


def test_a_sigint_before_the_command_starts_kills_the_wrapper():
    program = """
import signal
from ottla.testing.wrapped_command import WrappedCommand
with WrappedCommand() as wrapped:
    signal.raise_signal(signal.SIGINT)
    wrapped.run(["echo", "ran"], {})
wrapped.die_if_interrupted()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, b"", b"")


@pytest.mark.parametrize(
    "script", ["kill -INT $$", "trap 'exit 130' INT; kill -INT 0; exit 1"], ids=["only the command", "handled"]
)
def test_the_wrapper_exits_unless_both_got_sigint_and_the_command_died_of_it(script):
    done = subprocess.run([*OTTLA, "run", "--", "sh", "-c", script], start_new_session=True, check=False)
    assert done.returncode == 130


def test_several_nodes_allow_replicated_topics(capfd):
    options = ["--brokers", "3", "--kafka-version", "3.9", "-o", "default.replication.factor=3", "-t", "orders"]
    assert run_command(["run", *options, "printenv", "KAFKA_BOOTSTRAP_SERVERS"]) == 0
    output = capfd.readouterr()
    assert (len(set(output.out.strip().split(","))), output.err) == (3, "")
