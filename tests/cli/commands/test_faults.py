"""What commands do about files that are not what they need, brokers that hang, and numbers that are none."""

import json
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.cli.common.formats import format_writer
from ottla.client import TopicPartition, sync
from ottla.commitlog import CommitLog
from ottla.common.records.record import Record
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla

pytestmark = pytest.mark.slow


@pytest.fixture
def ottla(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Ottla:
    return Ottla(capsys, monkeypatch)


# ---- files


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory that is no log directory, with files that are no logs."""
    (tmp_path / "directory").mkdir()
    (tmp_path / "empty").write_bytes(b"")
    monkeypatch.chdir(tmp_path)
    return tmp_path


READERS = [
    (("storage", "info"), "directory"),
    (("storage", "verify"), "directory"),
    (("storage", "repair"), "directory"),
    (("dump-log",), "file or directory"),
    (("decode",), "file"),
    (("commitlog", "read"), "file"),
    (("commitlog", "verify"), "file"),
]


@pytest.mark.parametrize("words", [words for words, _ in READERS], ids=" ".join)
def test_a_missing_file_is_a_usage_error(ottla: Ottla, here: Path, words: tuple[str, ...]) -> None:
    code, out, err = ottla(*words, "nope")
    assert (code, out, err.count("\n")) == (2, "", 1)
    assert "'nope' does not exist" in err


@pytest.mark.parametrize(
    ("words", "wrong"),
    [
        (words, "empty" if takes == "directory" else "directory")
        for words, takes in READERS
        if takes != "file or directory"
    ],
    ids=str,
)
def test_a_path_of_the_wrong_kind_is_a_usage_error(
    ottla: Ottla, here: Path, words: tuple[str, ...], wrong: str
) -> None:
    code, out, err = ottla(*words, wrong)
    assert (code, out, err.count("\n")) == (2, "", 1)


@pytest.mark.parametrize("words", [words for words, takes in READERS if "directory" in takes], ids=" ".join)
def test_a_directory_without_logs_is_refused_and_left_unchanged(
    ottla: Ottla, here: Path, words: tuple[str, ...]
) -> None:
    """An empty list of findings would say that all is well."""
    code, out, err = ottla(*words, "directory")
    assert (code, out, err.count("\n")) == (1, "", 1)
    assert "directory has" in err
    assert list((here / "directory").iterdir()) == []


@pytest.mark.parametrize("words", [("storage", "info"), ("storage", "verify"), ("dump-log",)], ids=" ".join)
def test_a_device_file_is_refused_in_one_line(ottla: Ottla, here: Path, words: tuple[str, ...]) -> None:
    code, out, err = ottla(*words, os.devnull)
    assert (code, out) in ((1, ""), (2, ""))
    assert err.count("\n") == 1


def test_dump_log_refuses_an_unknown_kind_of_file(ottla: Ottla, here: Path) -> None:
    assert ottla("dump-log", "empty") == (
        2,
        "",
        "ottla: empty is not a log, index, snapshot or checkpoint file; see: ottla dump-log --help\n",
    )


def test_an_os_error_is_one_line_with_the_file_name(ottla: Ottla, here: Path) -> None:
    """A name too long stands for all that `open` may say: tests that run as root may read everything."""
    code, out, err = ottla("commitlog", "append", "x" * 300, "value")
    assert (code, out, err.count("\n")) == (1, "", 1)
    assert "x" * 300 + ": File name too long" in err


def test_a_read_that_fails_names_the_file(ottla: Ottla, here: Path) -> None:
    """Linux has a file that opens and cannot be read from its start."""
    if not Path("/proc/self/mem").exists():
        return
    assert ottla("decode", "/proc/self/mem") == (1, "", "ottla: /proc/self/mem: Input/output error\n")


def test_verify_refuses_a_directory_in_use_and_passes_an_intact_one(ottla: Ottla, tmp_path: Path) -> None:
    with broker_in_thread({"log.dirs": str(tmp_path)}) as running:
        assert ottla("topics", "create", "kept", "-p", "2", "-b", running.address).code == 0
        code, out, err = ottla("storage", "verify", str(tmp_path))
        assert (code, out, "is in use; stop the broker first" in err) == (1, "", True)
    assert ottla("storage", "verify", str(tmp_path)) == (0, "", "3 partitions read, 0 findings\n")


# ---- a broker that hangs


@pytest.fixture
def hung() -> Iterator[str]:
    """An address where connections are accepted and nothing is ever said."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


class FallsSilent:
    """A way to a broker on which only so many bytes come back."""

    def __init__(self, address: str, response_bytes: int) -> None:
        host, port = address.rsplit(":", 1)
        self._target = (host, int(port))
        self._left = response_bytes
        self._server = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._server.getsockname()[1]}"
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        client, _ = self._server.accept()
        with client, socket.create_connection(self._target) as broker:
            threading.Thread(target=self._relay_responses, args=(broker, client), daemon=True).start()
            while data := client.recv(65_536):
                broker.sendall(data)

    def _relay_responses(self, broker: socket.socket, client: socket.socket) -> None:
        while self._left > 0 and (data := broker.recv(min(65_536, self._left))):
            self._left -= len(data)
            client.sendall(data)

    def close(self) -> None:
        self._server.close()


@pytest.mark.parametrize("words", [("ready", "--timeout"), ("ping", "--timeout")], ids=" ".join)
def test_a_port_that_only_accepts_is_given_up_in_time(ottla: Ottla, hung: str, words: tuple[str, ...]) -> None:
    code, out, err = ottla(*words, "0.3", "-b", hung)
    assert (code, out, err.count("\n")) == (3, "", 1)
    assert hung in err
    assert "no response" in err


def test_a_broker_that_falls_silent_halfway_is_not_ready(ottla: Ottla) -> None:
    """It has told its versions, and nothing after them: what a broker does that is stopped or stuck."""
    with broker_in_thread() as running:
        way = FallsSilent(running.address, 200)
        try:
            code, out, err = ottla("ready", "--timeout", "1", "-b", way.address)
        finally:
            way.close()
    assert (code, out, err.count("\n")) == (3, "", 1)
    assert f"tried {way.address} (no response" in err


def test_a_slow_response_does_not_hide_a_topic_that_it_created(ottla, ottla_broker, monkeypatch):
    monkeypatch.setattr("ottla.toolkit.loading.sending.AUTO_CREATE_TIMEOUT_MS", 50)
    ottla_broker.faults.delay("Metadata", 0.2)
    assert ottla("produce", "new", "-b", ottla_broker.address, stdin=b"x\n").code == 0
    assert [record.value for record in ottla_broker.records("new")] == [b"x"]


def test_one_dead_address_of_two_is_a_partial_failure(ottla: Ottla) -> None:
    with broker_in_thread() as running:
        code, out, err = ottla("ping", "-b", f"127.0.0.1:1,{running.address}")
    assert (code, err) == (1, "ottla: no response from 127.0.0.1:1: connection refused\n")
    assert out.startswith(f"{running.address} responds")


# ---- nobody who reads


@pytest.mark.parametrize(
    "words",
    [
        ("topics", "list"),
        ("topics", "describe", "many", "--json"),
        ("consume", "many"),
        ("consume", "many", "--group", "g", "-q"),
        ("groups", "list"),
        ("configs", "get", "broker", "1", "--all"),
        ("configs", "explain", "*"),
        ("cluster", "--versions"),
        ("produce", "many", "--json"),
        ("commitlog", "read", "{log}"),
        ("dump-log", "{data}/many-0"),
        ("--help",),
        ("completion", "bash"),
    ],
    ids=" ".join,
)
def test_a_closed_pipe_ends_every_command_in_silence(closed_pipe: ClosedPipe, words: tuple[str, ...]) -> None:
    assert closed_pipe(*words) == (0, "")


class ClosedPipe:
    """Runs commands whose output nobody reads; gives exit code and what stands on stderr."""

    def __init__(self, address: str, data: Path) -> None:
        self._address = address
        self._names = {"data": data, "log": data / "values"}

    def __call__(self, *words: str) -> tuple[int, str]:
        reading, writing = os.pipe()
        os.close(reading)
        with subprocess.Popen(
            [sys.executable, "-m", "ottla.cli.main", *(word.format(**self._names) for word in words)],
            stdin=subprocess.DEVNULL,
            stdout=writing,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "OTTLA_BOOTSTRAP": self._address},
        ) as process:
            os.close(writing)
            try:
                _, err = process.communicate(timeout=40)
            finally:
                process.kill()
        return process.returncode, err


@pytest.fixture(scope="module")
def closed_pipe(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClosedPipe]:
    data = tmp_path_factory.mktemp("data")
    with broker_in_thread({"log.dirs": str(data), "group.initial.rebalance.delay.ms": "0"}) as running:
        with sync.Producer(running.address) as producer:
            for number in range(1000):
                producer.send("many", b"%d" % number)
        with CommitLog(str(data / "values")) as log:
            log.append_many([b"value"] * 1000)
        yield ClosedPipe(running.address, data)


# ---- numbers


@pytest.mark.parametrize(
    "words",
    [
        ("ready", "--timeout", "nan"),
        ("ready", "--timeout", "inf"),
        ("ready", "--timeout", "-1"),
        ("ping", "--timeout", "nan"),
        ("produce", "t", "--linger-ms", "nan"),
        ("perf", "produce", "t", "--rate", "nan"),
        ("perf", "latency", "t", "--rate", "0"),
        ("groups", "list", "--state", "sleepy"),
        ("groups", "list", "--type", "sleepy"),
        ("configs", "get", "logger", "x"),
        ("consume", "t", "--group", ""),
        ("consume", "t", "--format", "%"),
        ("consume", "t", "--format", r"\xZZ"),
        ("consume", "t", "--format", r"\x4"),
    ],
    ids=" ".join,
)
def test_invalid_option_values_are_usage_errors(ottla: Ottla, words: tuple[str, ...]) -> None:
    code, out, err = ottla(*words, "-b", "127.0.0.1:1")
    assert (code, out, err.count("\n")) == (2, "", 1)
    assert err.endswith(" --help\n")


def test_a_failed_startup_prints_one_line(tmp_path: Path) -> None:
    """Nothing is said about serving before something is served."""
    with subprocess.Popen(
        [sys.executable, "-m", "ottla.cli.main", "serve", "--read-only", str(tmp_path / "nope")],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    ) as process:
        out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (1, "")
    assert [line for line in err.splitlines() if "open file limit" not in line] == [
        f"ottla: there is no directory {tmp_path / 'nope'} to serve read-only"
    ]


# ---- words that no request can carry


@pytest.mark.parametrize(
    "words",
    [
        ("topics", "create", "\udcff"),
        ("topics", "alter", "t", "-c", "a=\udcff"),
        ("groups", "describe", "\udcff"),
        ("configs", "get", "group", "\udcff"),
        ("consume", "\udcff"),
        ("consume", "t", "-g", "\udcff"),
        ("consume", "t", "-g", "g" * 40_000),
        ("topics", "alter", "t", "-c", f"a={'b' * 40_000}"),
        ("produce", "t", "-H", "\udcff=value"),
    ],
    ids=lambda words: " ".join(words)[:40].encode("ascii", "backslashreplace").decode(),
)
def test_an_argument_that_the_protocol_cannot_encode_is_a_usage_error(ottla: Ottla, words: tuple[str, ...]) -> None:
    """Bytes that are not UTF-8 come as surrogates from the command line."""
    with broker_in_thread() as running:
        assert ottla("topics", "create", "t", "-b", running.address).code == 0
        code, out, err = ottla(*words, "-b", running.address, stdin=b"x\n")
    assert (code, out, err.count("\n")) == (2, "", 1)
    assert "is not valid UTF-8" in err or "exceeds the protocol" in err


@pytest.mark.parametrize("words", [("--null", "\udcff"), ("--format", "\udcff%s")], ids=["null", "format"])
def test_null_and_format_accept_bytes_that_are_not_utf8(ottla: Ottla, words: tuple[str, ...]) -> None:
    assert ottla("consume", "t", *words, "-b", "127.0.0.1:1").code == 3, "only the cluster is missing"
    assert format_writer("\udcff%s", null=b"-", is_hex=False)(TopicPartition("t", 0), [Record(0, 0, None, b"v")]) == [
        b"\xffv"
    ]


@pytest.mark.parametrize(
    "line",
    [
        b'{"value": "x", "timestamp_ms": -2}',
        b'{"value": "x", "timestamp_ms": 9223372036854775808}',
        b'{"value": "x", "timestamp_ms": true}',
        b'{"value": "x", "timestamp_ms": 1.5}',
        b'{"value": "x", "headers": [{"name": "\\ud800"}]}',
        b'{"value": "\\ud800"}',
        b"[" * 200_000,
    ],
    ids=lambda line: line[:40].decode(),
)
def test_an_invalid_json_record_is_reported_with_its_line_number(ottla: Ottla, line: bytes) -> None:
    with broker_in_thread() as running:
        told = ottla("produce", "t", "-q", "--input", "json", "-b", running.address, stdin=b'{"value": 1}\n' + line)
    assert told.code == 1
    assert told.err.count("\n") == 2
    assert "standard input, line 2: invalid JSON record" in told.err


def test_a_record_with_timestamp_minus_one_gets_the_current_time(ottla: Ottla) -> None:
    with broker_in_thread() as running:
        line = b'{"value": "x", "timestamp_ms": -1}'
        assert ottla("produce", "t", "--input", "json", "-q", "-b", running.address, stdin=line).code == 0
        out = ottla("consume", "t", "-u", "end", "-q", "--format", "%T", "-b", running.address).out
    assert int(out) > 0


def test_ping_reports_an_invalid_advertised_host(ottla: Ottla) -> None:
    with broker_in_thread({"advertised.listeners": "PLAINTEXT://a..b:9092"}) as running:
        code, _, err = ottla("ping", "-b", running.address)
    assert (code, err.count("\n")) == (1, 1)
    assert "advertises a..b:9092, which cannot be reached from here (invalid host name)" in err


# ---- names that are there already


def test_topics_create_json_reports_each_topics_error(ottla: Ottla) -> None:
    with broker_in_thread() as running:
        assert ottla("topics", "create", "old", "-b", running.address).code == 0
        code, out, _ = ottla("topics", "create", "old", "new", "--json", "-b", running.address)
        assert code == 1
        told = {row["topic"]: (row["partitions"], row["error"]) for row in json.loads(out)}
        assert told == {"old": (None, "TOPIC_ALREADY_EXISTS"), "new": (1, None)}
        assert ottla("topics", "create", "old", "--if-not-exists", "-b", running.address) == (
            0,
            "",
            "old already exists\n",
        )
