"""`ottla transactions` and transactional `ottla produce`."""

import json
import signal
import subprocess
import sys

import pytest

from ottla.client import ProducerSettings, sync
from ottla.testing.cluster import broker_in_thread
from tests.client.reading import committed_values


@pytest.fixture(scope="module")
def address():
    with broker_in_thread() as running:
        yield running.address


@pytest.mark.slow
@pytest.mark.parametrize(
    ("topic", "flag"), [("a", "--transactional"), ("b", "--transactional-id=b"), ("c", "-Xtransactional.id=c")]
)
def test_produce_writes_all_of_its_input_or_nothing(ottla, address, topic, flag):
    failed = ottla("produce", topic, flag, "--key-separator", ":", "--json", stdin=b"k:v\n" * 10_000 + b"bad\n")
    assert (failed.code, json.loads(failed.out)["records"]) == (1, 0)
    assert "line 10001" in failed.err
    assert "aborted" in failed.err
    done = ottla("produce", topic, flag, "--json", stdin=b"1\n2\n")
    assert (done.code, json.loads(done.out)["records"]) == (0, 2)
    assert committed_values(address, topic) == ["1", "2"]


@pytest.mark.slow
def test_a_signal_aborts_the_transaction(ottla, address):
    ottla("topics", "create", "stopped")
    command = [sys.executable, "-m", "ottla", "produce", "stopped", "--transactional", "-b", address]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0) as process,
        sync.Consumer(address, isolation_level="read_uncommitted") as consumer,
    ):
        process.stdin.write(b"partial\n")
        consumer.assign_topics("stopped")
        assert consumer.next_record(60_000).value == b"partial"
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) != 0
    assert committed_values(address, "stopped") == []


@pytest.mark.parametrize(("name", "target"), [("open", "open"), ("hung", "--topic hung -p 0 --start-offset 0")])
def test_list_describe_and_abort(ottla, address, name, target):
    with sync.Producer(address, settings=ProducerSettings(transactional_id=name)) as producer:
        producer.begin_transaction()
        producer.send(name, "x")
        assert name in ottla("transactions", "list", "--state", "ongoing").out
        described = ottla("transactions", "describe", name, "unknown")
        assert (described.code, f"{name}-0" in described.out, "unknown" in described.err) == (1, True, True)
        assert ottla("transactions", "abort", *target.split()).code == 0
        assert committed_values(address, name) == []
        assert "no open transaction" in ottla("transactions", "abort", *target.split()).err


def test_aborting_an_unknown_id_does_not_register_it(ottla):
    assert ottla("transactions", "abort", "typo", "--force").code == 1
    assert "typo" not in ottla("transactions", "list").out


@pytest.mark.parametrize(
    "words",
    [
        "transactions abort",
        "transactions abort x --topic t",
        "produce t --transactional --acks 1",
        "produce t --transactional-id=",
        "perf produce t -X transactional.id=x",
    ],
)
def test_usage_errors(ottla, words):
    assert ottla(*words.split()).code == 2
