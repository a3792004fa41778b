"""Long-running commands under a supervisor's signals, in stalled pipelines, and through a broker restart."""

import os
import select
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from ottla.client import sync
from ottla.commitlog import check_log
from ottla.testing.cluster import broker_in_thread
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import started

pytestmark = pytest.mark.slow

SIGNALS = [signal.SIGTERM, signal.SIGHUP]
LINES = b"".join(b"%099d\n" % number for number in range(3000))
SIGNALLED_AT_REVOCATION = """
import asyncio, signal
from ottla.cli.commands.consume.group import GroupReader
from ottla.cli.main import main

is_stopping = asyncio.Event()

async def signal_and_revoke(reader, partitions, on_revoked=GroupReader.on_revoked):
    signal.raise_signal(signal.SIGTERM)
    await is_stopping.wait()
    await on_revoked(reader, partitions)

async def commit_during_the_revocation(reader, commit_last=GroupReader._commit_last):
    is_stopping.set()
    await asyncio.sleep(0)  # the revocation's commit starts, but cannot have its response yet
    await commit_last(reader)

GroupReader.on_revoked, GroupReader._commit_last = signal_and_revoke, commit_during_the_revocation
main()
"""


@pytest.fixture(scope="module")
def address():
    with broker_in_thread({"group.initial.rebalance.delay.ms": "0"}) as running:
        yield running.address


@pytest.fixture
def spawn(ottla):
    with ExitStack() as stack:

        def start(words, stdin=subprocess.DEVNULL, program=("-m", "ottla")):
            # Undo an inherited nohup.
            previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)
            stack.callback(signal.signal, signal.SIGHUP, previous)
            process = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, *program, *words.split()],
                    stdin=stdin,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                    bufsize=0,
                )
            )
            stack.callback(process.kill)
            return process

        yield start


def read_until(stream, text):
    while select.select([stream], [], [], 40)[0] and (line := stream.readline()):
        if text in line:
            return
    pytest.fail(f"{text!r} did not appear")


def signal_until_exit(process, number):
    deadline = time.monotonic() + 25
    while process.poll() is None and time.monotonic() < deadline:
        process.send_signal(number)
        time.sleep(0.002)
    return process.returncode


@pytest.mark.parametrize("number", SIGNALS)
def test_serve_stops_cleanly_under_repeated_signals(spawn, tmp_path, number):
    process = spawn(f"serve --data {tmp_path} --listen 127.0.0.1:0")
    read_until(process.stdout, b"ready")
    process.stderr.close()
    assert signal_until_exit(process, number) == 0
    assert (tmp_path / ".kafka_cleanshutdown").exists()


def test_produce_delivers_what_it_has_read_from_a_non_blocking_pipe(ottla, spawn):
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    process = spawn("produce lingering --linger-ms 100000", stdin=reading)
    for data in (b"one\n", b"two\nincomplete"):
        os.write(writing, data)
        wait_until(lambda: process.poll() is not None or not select.select([reading], [], [], 0)[0], "an empty pipe")
    assert signal_until_exit(process, signal.SIGTERM) == 143
    os.close(reading)
    os.close(writing)
    assert ottla("consume", "lingering", "-u", "end").out == "one\ntwo\n"


@pytest.mark.parametrize("number", SIGNALS)
def test_a_member_with_a_stalled_reader_rebalances_and_commits_what_it_wrote(ottla, spawn, number):
    name = number.name
    ottla("produce", name, stdin=LINES)
    ottla("produce", "other", stdin=b"other\n")
    process = spawn(f"consume {name} -g {name} -X heartbeat.interval.ms=100")
    assert select.select([process.stdout], [], [], 40)[0]
    assert ottla("consume", "other", "-g", name, "-n", "1").out == "other\n"
    for _ in range(2):
        read_until(process.stderr, b"reading")
    assert signal_until_exit(process, number) == 128 + number
    first = process.stdout.read()
    assert "Empty" in ottla("groups", "describe", name).out
    rest = ottla("consume", name, "-g", name, "-n", str(3000 - first.count(b"\n"))).out
    assert first + rest.encode() == LINES


@pytest.mark.parametrize("error", [None, "UNKNOWN_MEMBER_ID", "NOT_COORDINATOR", "GROUP_AUTHORIZATION_FAILED"])
def test_a_member_that_is_stopped_during_a_rebalance_fails_only_if_its_commit_does(ottla, ottla_broker, spawn, error):
    ottla("produce", "t", "-b", ottla_broker.address, stdin=b"one\ntwo\n")
    member = f"consume t -g g -b {ottla_broker.address}"
    settings = "-X heartbeat.interval.ms=100 -X auto.commit.interval.ms=600000 -X default.api.timeout.ms=5000"
    process = spawn(f"{member} {settings}", program=("-c", SIGNALLED_AT_REVOCATION))
    read_until(process.stdout, b"two")
    if error:
        ottla_broker.faults.error("OffsetCommit", error, times=None)
    spawn(member)
    _, messages = process.communicate(timeout=40)
    assert process.returncode in ((1, 3) if error else (143,)), messages  # 3 if the last retry times out
    assert (b"not committed" in messages) == bool(error), messages
    with sync.Admin(ottla_broker.address) as admin:
        assert [one.offset for one in admin.groups.committed("g").values()] == ([] if error else [2])


def test_a_failed_commit_of_an_earlier_rebalance_does_not_fail_the_stop(ottla, ottla_broker, spawn):
    ottla("produce", "t", "-b", ottla_broker.address, stdin=b"one\ntwo\n")
    ottla("topics", "create", "other", "-b", ottla_broker.address)
    options = f"-g g -b {ottla_broker.address} -X heartbeat.interval.ms=100 -X auto.commit.interval.ms=600000"
    process = spawn(f"consume t {options} -X retry.backoff.max.ms=100")
    read_until(process.stdout, b"two")
    with ottla_broker.faults.error("OffsetCommit", "REBALANCE_IN_PROGRESS", times=None):
        spawn(f"consume other {options}")
        read_until(process.stderr, b"not committed")
    ottla("produce", "t", "-b", ottla_broker.address, stdin=b"three\n")
    read_until(process.stdout, b"three")
    assert signal_until_exit(process, signal.SIGTERM) == 143


@pytest.mark.ottla(disturb="lost-commit")
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.parametrize("interval_ms", [1, 600_000], ids=["on the way", "at the end"])
def test_a_lost_commit_neither_fails_a_read_nor_prints_a_record_twice(ottla, ottla_broker, protocol, interval_ms):
    ottla_broker.produce("t", "one")
    settings = ("-X", f"group.protocol={protocol}", "-X", f"auto.commit.interval.ms={interval_ms}")
    code, out, _ = ottla("consume", "t", "-g", "g", "--until", "end", "-b", ottla_broker.address, *settings)
    assert (code, out, sum(ottla_broker.lag("g").values())) == (0, "one\n", 0)
    assert "lost-commit in group 'g'" in ottla_broker.report()


def test_a_read_fails_if_its_last_commit_is_refused_again_and_again(ottla, ottla_broker):
    ottla_broker.produce("t", "one")
    ottla_broker.faults.error("OffsetCommit", "REBALANCE_IN_PROGRESS", times=None)
    code, out, _ = ottla("consume", "t", "-g", "g", "--until", "end", "-b", ottla_broker.address)
    assert (code, out) == (1, "one\n")


def test_an_idle_consumer_ends_with_its_reader(ottla, spawn):
    ottla("produce", "idle", stdin=b"only\n")
    process = spawn("consume idle")
    read_until(process.stdout, b"only")
    process.stdout.close()
    assert process.wait(20) == 0


def test_append_outlives_its_reader(spawn, tmp_path):
    (tmp_path / "lines").write_bytes(LINES)
    with (tmp_path / "lines").open() as lines:
        process = spawn(f"commitlog append {tmp_path / 'log'}", stdin=lines)
    process.stdout.close()
    assert (process.wait(30), check_log(str(tmp_path / "log")).count) == (0, 3000)


def test_following_consumers_outlast_a_restart(ottla, spawn, tmp_path):
    with started(tmp_path, "group.initial.rebalance.delay.ms=0", listen=f"127.0.0.1:{find_free_port()}") as broker:
        ottla("produce", "t", "-b", broker.address, stdin=b"before\n")
        common = f"consume t -b {broker.address} -X default.api.timeout.ms=1500 -X heartbeat.interval.ms=100"
        consumers = [spawn(f"{common} {flags}") for flags in ("", "-g old", "-g new --protocol consumer")]
        for consumer in consumers:
            read_until(consumer.stdout, b"before")
    for consumer in consumers:
        read_until(consumer.stderr, b"retrying")
    with pytest.raises(subprocess.TimeoutExpired):
        consumers[0].wait(3)  # longer than the client's own retries
    with started(tmp_path, listen=broker.address):
        ottla("produce", "t", "-b", broker.address, stdin=b"after\n")
        for consumer in consumers:
            read_until(consumer.stdout, b"after")
