"""Commands against a broker in this process: data on stdout, messages on stderr, and exit codes."""

import json
import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from ottla.client import ProducerSettings, sync
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import DEAD, Ottla
from tests.server.storage.logdir.golden import KEEP_TRANSACTIONS_OPEN, expectation, unpack
from tests.support.polling import TIMEOUT_SECONDS, wait_until
from tools.reference.commands import leaf_commands


def test_a_topic_from_creation_to_deletion(ottla: Ottla) -> None:
    assert ottla("topics", "create", "life", "-p", "2") == (0, "life (2 partitions, 1 replica) created\n", "")
    assert ottla("topics", "create", "life").code == 1
    assert ottla("topics", "create", "life", "--if-not-exists").code == 0
    assert ottla("topics", "grow", "life", "3") == (0, "life has 3 partitions\n", "")
    assert "life\t3\t1\n" in ottla("topics", "list").out
    described = json.loads(ottla("topics", "describe", "life", "--json").out)
    assert [row["end_offset"] for row in described[0]["partitions"]] == [0, 0, 0]
    assert ottla("topics", "offsets", "life").out == (
        "topic\tpartition\tbeginning\tend\nlife\t0\t0\t0\nlife\t1\t0\t0\nlife\t2\t0\t0\n"
    )
    assert ottla("topics", "delete", "life") == (0, "life deleted\n", "")
    assert "life" not in ottla("topics", "list").out


def test_produced_lines_are_consumed_unchanged(ottla: Ottla) -> None:
    ottla("topics", "create", "lines", "-p", "1")
    produced = ottla("produce", "lines", stdin=b"one\ntwo\r\n\nfour")
    assert (produced.code, produced.out) == (0, "")
    assert produced.err.startswith("4 records in ")

    consumed = ottla("consume", "lines", "--until", "end")
    assert (consumed.code, consumed.out) == (0, "one\ntwo\n\nfour\n")
    assert consumed.err.startswith("4 records in ")
    assert ottla("consume", "lines", "-n", "2", "-q") == (0, "one\ntwo\n", "")
    assert ottla("consume", "lines", "--from", "-1", "--until", "end", "-q").out == "four\n"
    assert ottla("consume", "lines", "--from", "1", "-n", "1", "-q").out == "two\n"
    assert ottla("consume", "lines", "--from", "@-1h", "-n", "1", "-q").out == "one\n"
    assert ottla("consume", "lines", "--until", "@-1h", "-q").out == ""
    assert ottla("consume", "lines", "--from", "end", "--until", "end", "-q").out == ""


def test_keys_headers_and_tombstones(ottla: Ottla) -> None:
    ottla("topics", "create", "keyed", "-p", "1")
    ottla("produce", "keyed", "--key-separator", ":", "-H", "h=1", "--null", "NIL", "-q", stdin=b"a:1\nb:NIL\n")

    assert ottla("consume", "keyed", "-u", "end", "-q", "-k", "-H").out == "h=1\ta\t1\nh=1\tb\tNULL\n"
    assert ottla("consume", "keyed", "-u", "end", "-q", "--format", r"%p:%o %k=%s (%S)\n").out == (
        "0:0 a=1 (1)\n0:1 b=NULL (-1)\n"
    )
    refused = ottla("produce", "keyed", "--key-separator", ":", stdin=b"no key\n")
    assert refused.code == 1
    assert "standard input, line 1: no key separator" in refused.err


def test_json_lines_make_a_copy(ottla: Ottla) -> None:
    ottla("topics", "create", "source", "copy", "-p", "1")
    ottla("produce", "source", "--key-separator", ":", "-H", "h=1", "-q", stdin=b"a:1\n\xff:\xfe\n")
    lines = ottla("consume", "source", "-u", "end", "-q", "--json").out
    assert ottla("produce", "copy", "--input", "json", "-q", stdin=lines.encode()) == (0, "", "")

    copied = ottla("consume", "copy", "-u", "end", "-q", "--json").out
    assert copied == lines.replace('"source"', '"copy"')
    assert ottla("produce", "copy", "--input", "json", stdin=b"[1]\n").code == 1


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ('{"valeu": "x"}', 'it has no "value"; use null'),
        ('{"value": "x", "headers": {"a": "b"}}', "must be a list"),
        ('{"value": "x", "headers": [1]}', "must be an object"),
        ('{"value": "x", "timestamp_ms": "now"}', "must be an integer"),
        ("{", "invalid JSON record"),
    ],
)
def test_an_invalid_json_record_is_refused_with_its_line_number(ottla: Ottla, line: str, problem: str) -> None:
    ottla("topics", "create", "strict", "-p", "1", "--if-not-exists")
    before = ottla("topics", "offsets", "strict").out
    code, out, err = ottla("produce", "strict", "-i", "json", stdin=line.encode())
    assert (code, out) == (1, "")
    assert "standard input, line 1: " in err
    assert problem in err
    assert ottla("topics", "offsets", "strict").out == before


def test_produce_json_reports_records_and_offsets(ottla: Ottla) -> None:
    ottla("topics", "create", "counted", "-p", "2")
    ottla("produce", "counted", "-p", "1", "-q", stdin=b"before\n")
    code, out, err = ottla("produce", "counted", "-p", "1", "--json", stdin=b"one\ntwo\nthree\n")
    told = json.loads(out)
    assert (code, err) == (0, "")
    assert (told["topic"], told["records"], told["failed"], told["error"]) == ("counted", 3, 0, None)
    (row,) = told["partitions"]
    assert (row["partition"], row["records"], row["first_offset"], row["last_offset"]) == (1, 3, 1, 3)
    assert told["bytes"] == row["bytes"] > len("onetwothree")

    told = json.loads(ottla("produce", "counted", "-p", "0", "--acks", "0", "--json", stdin=b"one\n").out)
    assert (told["partitions"][0]["first_offset"], told["partitions"][0]["records"]) == (None, 1)


def test_produce_json_reports_failures(ottla: Ottla) -> None:
    ottla("topics", "create", "small", "-p", "1", "-c", "max.message.bytes=100")
    code, out, err = ottla("produce", "small", "--json", stdin=b"x" * 200)
    assert (code, json.loads(out)["error"], json.loads(out)["failed"]) == (1, "MESSAGE_TOO_LARGE", 1)
    assert err.count("\n") == 1

    code, out, err = ottla("produce", "small", "--json", "--key-separator", ":", stdin=b"a:1\nb\n")
    assert (code, json.loads(out)["error"]) == (1, "standard input, line 2: no key separator ':' found")
    assert err == "ottla: standard input, line 2: no key separator ':' found\n"


def test_whole_files_and_several_topics(ottla: Ottla, tmp_path_factory: pytest.TempPathFactory) -> None:
    ottla("topics", "create", "blob", "other", "-p", "1")
    file = tmp_path_factory.mktemp("files") / "blob"
    file.write_bytes(b"a\nb\n")
    ottla("produce", "blob", "--input", "whole", "-q", str(file))
    ottla("produce", "other", "-q", str(file))

    assert ottla("consume", "blob", "-u", "end", "-q", "-x").out == "610a620a\n"
    assert sorted(ottla("consume", "blob", "other", "-u", "end", "-q", "--format", r"%t %S\n").out.splitlines()) == [
        "blob 4",
        "other 1",
        "other 1",
    ]


def test_the_cluster_and_its_health(ottla: Ottla, address: str) -> None:
    cluster = json.loads(ottla("cluster", "--json").out)
    assert [f"{row['host']}:{row['port']}" for row in cluster["brokers"]] == [address]
    produce = next(row for row in cluster["versions"] if row["api"] == "Produce")
    assert produce == {"key": 0, "api": "Produce", "served": [0, 13], "known": [3, 13]}
    assert ottla("cluster", "--versions").code == 0
    assert ottla("ready", "-q") == (0, "", "")
    pinged = json.loads(ottla("ping", "--json").out)
    assert pinged[0]["address"] == address
    assert pinged[0]["versions"]["Fetch"][1] >= 12


def test_bounded_loads(ottla: Ottla) -> None:
    ottla("topics", "create", "load", "-p", "2")
    assert json.loads(ottla("perf", "produce", "load", "-n", "500", "--json").out)["records"] == 500
    assert json.loads(ottla("perf", "consume", "load", "--json").out)["records"] == 500
    code, out, err = ottla("perf", "consume", "load", "-n", "501")
    assert (code, out.split()[0], err) == (0, "500", "topic 'load' has only 500 records to read\n")
    out = ottla("perf", "produce", "load", "-n", "1").out
    assert out.startswith("1 record in ")
    assert [word for word in out.splitlines()[1].split() if word.isalnum() and word != "ms"] == [
        *("latency", "avg", "p50", "p90", "p95", "p99", "max"),
    ]
    measured = json.loads(ottla("perf", "latency", "load", "-n", "20", "-r", "1000", "--json").out)
    assert all(0 < measured[name]["p50"] <= measured[name]["max"] for name in ("acknowledged", "received"))


MISSING = [
    ("topics", "describe", "nope"),
    ("topics", "delete", "nope"),
    ("topics", "grow", "nope", "4"),
    ("topics", "offsets", "nope"),
    ("produce", "nope"),
    ("consume", "nope"),
    ("consume", "nope", "--group", "g"),
    ("topics", "describe", "nope", "--json"),
    ("topics", "alter", "nope", "-c", "retention.ms=-1"),
    ("configs", "get", "topic", "nope"),
    ("configs", "set", "topic", "nope", "retention.ms=-1"),
    ("configs", "unset", "topic", "nope", "retention.ms"),
    ("groups", "reset", "g", "--to", "end", "--topic", "nope"),
    ("commitlog", "export", "nope", "{file}"),
    ("commitlog", "import", "{file}", "nope"),
    ("perf", "produce", "nope", "-n", "1"),
    ("perf", "consume", "nope"),
    ("perf", "latency", "nope", "-n", "10"),
]


@pytest.mark.parametrize("words", MISSING, ids=" ".join)
def test_a_missing_topic_is_exit_code_1_and_one_line(ottla: Ottla, words: tuple[str, ...], file: str) -> None:
    code, out, err = ottla(*(word.format(file=file) for word in words), stdin=b"x\n")

    assert code == 1
    assert "nope" in err
    assert err.count("\n") == 1
    assert "nope" not in out
    if words[0] == "perf":  # which needs a topic that was made for it
        assert "try: ottla topics create nope" in err


UNREACHABLE = [
    ("topics", "trim", "t", "--before", "end"),
    ("topics", "list"),
    ("topics", "create", "t"),
    ("topics", "describe", "t"),
    ("topics", "grow", "t", "2"),
    ("topics", "delete", "t"),
    ("topics", "erase", "t", "--key", "k"),
    ("topics", "offsets", "t"),
    ("topics", "alter", "t", "-c", "a=b"),
    ("produce", "t"),
    ("consume", "t"),
    ("consume", "t", "--group", "g"),
    ("groups", "list"),
    ("groups", "describe", "g"),
    ("groups", "members", "g"),
    ("groups", "reset", "g", "--to", "end"),
    ("groups", "forget", "g"),
    ("groups", "delete", "g"),
    ("configs", "get", "topic", "t"),
    ("configs", "set", "topic", "t", "a=b"),
    ("configs", "unset", "topic", "t", "a"),
    ("cluster",),
    ("ping",),
    ("ready", "--timeout", "3"),
    ("perf", "produce", "t"),
    ("perf", "consume", "t"),
    ("perf", "latency", "t"),
    ("commitlog", "import", "{file}", "t"),
    ("commitlog", "export", "t", "{file}"),
    ("transactions", "list"),
    ("transactions", "find-hanging"),
    ("transactions", "describe", "t"),
    ("transactions", "abort", "t", "--force"),
    ("acls", "list"),
    *(("acls", verb, "u", "write", "--topic", "t") for verb in ("add", "delete", "explain")),
    ("users", "list"),
    ("users", "set", "u"),
    ("users", "delete", "u"),
    ("quotas", "list"),
    ("quotas", "set", "--user", "u", "producer_byte_rate=1"),
    ("quotas", "unset", "--user", "u", "producer_byte_rate"),
    ("sql", "from t"),
    ("export", "t", "t.parquet"),
    ("mirror", "run", "--source", DEAD),
    ("mirror", "grant", "u", "--source", DEAD),
    ("mirror", "status"),
    ("mirror", "promote"),
]


def test_every_command_that_connects_is_tried_on_a_dead_port() -> None:
    connecting = {
        path
        for path, context in leaf_commands()
        if any(parameter.name == "bootstrap" for parameter in context.command.params)
        and not path.startswith("schemas ")  # these connect to a registry; see test_schemas.py
    }
    tried = {" ".join(words[: len(path.split())]) for words in UNREACHABLE for path in connecting}
    assert connecting - tried == {"console", "registry"}  # servers, which outlast their cluster


@pytest.fixture
def file(tmp_path: Path) -> str:
    """A commit log with nothing in it."""
    (tmp_path / "values.log").touch()
    return str(tmp_path / "values.log")


@pytest.mark.parametrize("words", UNREACHABLE, ids=" ".join)
def test_a_dead_port_is_exit_code_3_and_named(ottla: Ottla, words: tuple[str, ...], file: str) -> None:
    if words[0] in ("sql", "export"):
        pytest.importorskip("duckdb", reason="the tables extra is not installed, as under Wine")
    code, out, err = ottla(*(word.format(file=file) for word in words), "-b", DEAD, stdin=b"x\n")

    assert (code, out) == (3, "")
    assert f"{DEAD}" in err
    assert "connection refused" in err
    assert err.count("\n") == 1


WRONG = [
    ("frobnicate",),
    ("topics", "list", "-b", "host:port"),
    ("topics", "alter", "t"),
    ("topics", "create", "t", "-c", "novalue"),
    ("consume", "t", "--from", "somewhere"),
    ("consume", "t", "--until", "noon"),
    ("consume", "t", "--format", "%q"),
    ("consume", "t", "--json", "--keys"),
    ("configs", "get", "broker", "x"),
    ("produce", "t", "--key-separator", ""),
    ("produce", "t", "--key-separator", ":", "--input", "json"),
    ("topics", "create", "t", "--partitions", "3000000000"),
    ("topics", "create", "t", "--replication-factor", "99999"),
    ("topics", "grow", "t", "99999999999"),
    ("consume", "t", "--from", "@99999999999999999999"),
    ("consume", "t", "--until", "@99999999999999999999"),
]


@pytest.mark.parametrize("words", WRONG, ids=" ".join)
def test_a_usage_error_exits_with_2_and_one_line_that_names_the_help(ottla: Ottla, words: tuple[str, ...]) -> None:
    code, out, err = ottla(*words)

    assert (code, out) == (2, "")
    assert err.startswith("ottla: ")
    assert err.endswith(" --help\n")
    assert err.count("\n") == 1


def test_without_a_verb_the_help_is_shown_and_nothing_was_done(ottla: Ottla) -> None:
    for words in ((), ("topics",)):
        code, out, err = ottla(*words)
        assert (code, out) == (2, "")
        assert err.startswith("Usage: ottla")


def test_commands_that_change_topics_print_json(ottla: Ottla) -> None:
    ottla("topics", "create", "told", "-p", "1")
    done = [
        ("topics", "grow", "told", "2"),
        ("topics", "alter", "told", "-c", "retention.ms=1000"),
        ("configs", "set", "topic", "told", "retention.ms=2000"),
        ("configs", "unset", "topic", "told", "retention.ms"),
        ("topics", "delete", "told"),
    ]
    for words in done:
        (row,) = json.loads(ottla(*words, "--json").out)
        assert row["error"] is None, words
    code, out, _ = ottla("topics", "delete", "told", "--json")
    assert (code, json.loads(out)) == (1, [{"name": "told", "error": "UNKNOWN_TOPIC_OR_PARTITION"}])
    assert json.loads(ottla("ready", "--json").out)["is_ready"] is True


def test_python_m_ottla_runs_the_command() -> None:
    words = [sys.executable, "-m", "ottla", "--version"]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    said = subprocess.run(words, capture_output=True, env=env, timeout=TIMEOUT_SECONDS, check=True)
    assert said.stdout.startswith(b"ottla ")


def test_help_and_version(ottla: Ottla) -> None:
    assert "Exit codes: 0 done" in ottla("--help").out
    assert ottla("--version").out.startswith("ottla ")
    for shell in ("bash", "zsh", "fish"):
        assert "_OTTLA_COMPLETE" in ottla("completion", shell).out


def start(*words: str, stdout: int = subprocess.PIPE) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-m", "ottla.cli.main", *words],
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    )


@pytest.mark.slow
def test_a_closed_pipe_is_silent(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "piped", "-p", "1")
    ottla("produce", "piped", "-q", stdin=b"some line\n" * 50_000)
    with start("consume", "piped", "-u", "end", "-q", "-b", address) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"some line\n"
        process.stdout.close()
        assert process.stderr is not None
        assert process.stderr.read() == b""
        assert process.wait(TIMEOUT_SECONDS) == 0


@pytest.mark.slow
def test_a_group_does_not_commit_what_a_closed_pipe_has_discarded(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "cut", "-p", "1")
    ottla("produce", "cut", "-q", stdin=b"".join(b"%d\n" % number for number in range(50_000)))
    words = ("consume", "cut", "--group", "cutting", "-q", "-X", "auto.commit.interval.ms=600000")
    with start(*words, "-b", address) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"0\n"
        process.stdout.close()
        assert process.stderr is not None
        assert b"has exited, so nothing was committed" in process.stderr.read()
        assert process.wait(TIMEOUT_SECONDS) == 1
    assert ottla(*words, "--count", "1").out == "0\n"


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="a socket cannot be standard output")
def test_a_group_does_not_commit_what_a_reset_connection_has_discarded(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "reset", "-p", "1")
    ottla("produce", "reset", "-q", stdin=b"".join(b"%099d\n" % number for number in range(5000)))
    words = ("consume", "reset", "--group", "resetting", "-q", "-X", "auto.commit.interval.ms=600000")
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as output:
        output.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)  # so that the command is still writing
        with start(*words, "-b", address, stdout=output.fileno()) as process:
            with server.accept()[0] as reader:
                assert reader.recv(1000, socket.MSG_WAITALL)
            assert process.wait(TIMEOUT_SECONDS) == 1
    assert int(ottla(*words, "--count", "1").out) == 0


@pytest.mark.slow
def test_a_queue_does_not_accept_what_a_closed_pipe_has_discarded(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "chores", "-p", "1")
    ottla("configs", "set", "group", "helpers", "share.auto.offset.reset=earliest")
    ottla("produce", "chores", "-q", stdin=b"".join(b"%03999d\n" % number for number in range(400)))
    words = ("consume", "chores", "--share-group", "helpers", "-q")
    with start(*words, "-b", address) as process:
        assert process.stdout is not None
        assert int(process.stdout.readline()) == 0
        process.stdout.close()
        assert process.stderr is not None
        assert b"the program that reads the output has exited" in process.stderr.read()
        assert process.wait(TIMEOUT_SECONDS) == 1
    assert int(ottla(*words, "--count", "1").out) == 0


@pytest.mark.slow
def test_an_interrupted_consume_prints_its_positions(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "live", "-p", "1")
    ottla("produce", "live", "-q", stdin=b"first\n")
    with start("consume", "live", "-b", address) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"first\n"
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=TIMEOUT_SECONDS)
        assert process.returncode == 130
        assert err.strip() == b"stopped after 1 record: live-0 at 1"


@pytest.mark.parametrize("ends_in_time", [False, True])
def test_a_read_to_the_end_waits_for_an_open_transaction_or_fails(
    ottla: Ottla, address: str, ends_in_time: bool
) -> None:
    topic = f"blocked-{ends_in_time}"
    ottla("topics", "create", topic, "-p", "1")
    ottla("produce", topic, stdin=b"before\n")
    patience = f"default.api.timeout.ms={60_000 if ends_in_time else 500}"
    words = ("consume", topic, "--until", "end", "--quiet", "-X", patience)
    with sync.Producer(address, settings=ProducerSettings(transactional_id="slow")) as producer:
        producer.begin_transaction()
        producer.send_and_wait(topic, "open")
        ottla("produce", topic, stdin=b"behind\n")
        assert ottla(*words, "-X", "isolation.level=read_uncommitted") == (0, "before\nopen\nbehind\n", "")
        if ends_in_time:
            (aborting := threading.Timer(0.5, producer.abort_transaction)).start()
            assert ottla(*words) == (0, "before\nbehind\n", "")
            aborting.join()
            return
        code, out, err = ottla(*words)
        assert (code, out, f"{topic}-0 has an open transaction at offset 1" in err) == (1, "before\n", True)
        assert ottla(*words, "--count", "1") == (0, "before\n", "")
        assert ottla("consume", topic, "--until", "@-1h", "--quiet") == (0, "", "")
        code, out, err = ottla(*words, "--group", "resuming")
        assert (code, out, "has an open transaction" in err) == (1, "before\n", True)
        producer.abort_transaction()
    assert ottla(*words, "--group", "resuming")[:2] == (0, "behind\n")


@pytest.mark.slow
@pytest.mark.parametrize("isolation", ["read_uncommitted", "read_committed"])
def test_until_end_stops_when_only_transaction_markers_remain(tmp_path: Path, isolation: str) -> None:
    """Nothing that a consumer gets stands between the last records and the end of these partitions."""
    (directory,) = unpack("transactions", tmp_path)
    partitions = expectation("transactions")["topics"]["pay"]["partitions"]
    seen = "read_committed_offsets" if isolation == "read_committed" else "records"
    expected = sum(len(partition[seen]) for partition in partitions.values())
    settings = {"log.dirs": str(directory), "log.retention.ms": "-1"} | KEEP_TRANSACTIONS_OPEN
    words = ("consume", "pay", "-u", "end", "-q", "--format", r"%p\n", "-X", f"isolation.level={isolation}")
    with broker_in_thread(settings) as running, start(*words, "-b", running.address) as process:
        try:
            out, err = process.communicate(timeout=TIMEOUT_SECONDS)
        finally:
            process.kill()
    is_blocked = isolation == "read_committed"
    assert (len(out.splitlines()), b"open transaction" in err, process.returncode) == (expected, is_blocked, is_blocked)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "heavy"),
    [
        (["--help"], {"asyncio", "rich", "uvloop", "ottla.client", "ottla.server.server"}),
        (["consume", "--help"], {"asyncio", "rich", "uvloop", "ottla.client.network.cluster", "ottla.server.server"}),
        (
            ["perf", "produce", "--help"],
            {"asyncio", "rich", "uvloop", "ottla.client.network.cluster", "ottla.server.server"},
        ),
        (["commitlog", "import", "--help"], {"rich", "uvloop", "ottla.client.network.cluster", "ottla.server.server"}),
        (
            ["topics", "--help"],
            {"rich", "uvloop", "ottla.client.consumer", "ottla.client.producer", "ottla.server.server"},
        ),
    ],
    ids=["ottla", "consume", "perf", "commitlog", "topics"],
)
def test_help_imports_nothing_heavy(words: list[str], heavy: set[str]) -> None:
    """What makes help quick, stated so that a slow machine cannot break it."""
    code = (
        "import sys\n"
        "from ottla.cli.main import main\n"
        f"try:\n    main({words!r})\n"
        "except SystemExit:\n    pass\n"
        f"heavy = {heavy!r} & set(sys.modules)\n"
        "sys.exit(f'imported: {heavy}' if heavy else 0)\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
    ) as process:
        _, err = process.communicate(timeout=TIMEOUT_SECONDS)
        assert (process.returncode, err) == (0, b"")


@pytest.mark.parametrize(("typed", "offered"), [("ottla to", "topics"), ("ottla topics gr", "grow")])
def test_shell_completion_offers_the_next_word(
    ottla: Ottla, monkeypatch: pytest.MonkeyPatch, typed: str, offered: str
) -> None:
    monkeypatch.setenv("_OTTLA_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(len(typed.split()) - 1))
    assert ottla().out == f"plain,{offered}\n"


def test_consume_explains_why_the_last_offset_is_no_record(ottla):
    ottla("topics", "create", "ledger", "-p", "1")
    ottla("produce", "ledger", "--transactional", stdin=b"first\nlast\n")
    # The coordinator writes the marker after it has answered the commit.
    wait_until(lambda: ottla("consume", "ledger", "--from", "-2", "--until", "end", "-q").out == "last\n")
    silent = ottla("consume", "ledger", "--from", "-1", "--until", "end")
    assert (silent.code, silent.out) == (0, "")
    assert "--from -1 finds no record in ledger-0: it counts offsets, and transaction markers" in silent.err
    assert "marker" not in ottla("consume", "ledger", "--from", "-2", "--until", "end").err
