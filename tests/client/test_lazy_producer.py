"""`sync.LazyProducer`. `tests/interop/test_forking_servers.py` runs it under real servers."""

import inspect
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.client import ProducerSettings, sync
from ottla.client.errors import ClusterUnreachable
from ottla.client.sync import lazy
from tests.support.polling import wait_until
from tests.support.ports import find_free_port

LINGERING = ProducerSettings(linger_ms=50_000)


def values(broker):
    return [record.value for record in broker.records("t")]


def run(program, address):
    done = subprocess.run([sys.executable, "-c", program, address], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_it_overrides_every_member_of_the_blocking_producer():
    assert inspect.signature(sync.LazyProducer) == inspect.signature(sync.Producer)
    for name, member in inspect.getmembers(sync.Producer):
        if not name.startswith("_"):
            assert name in vars(sync.LazyProducer)
            assert isinstance(member, property) or inspect.signature(member) == inspect.signature(
                getattr(sync.LazyProducer, name)
            )


def test_creating_flushing_and_closing_start_no_thread_and_need_no_cluster():
    program = """
import sys
from ottla.client import sync

with sync.LazyProducer(sys.argv[1]) as producer:
    producer.flush(), producer.send_buffered(), producer.abandon(), producer.close()
    assert (producer.delivered_count, producer.failed_count, producer.written) == (0, 0, {})
assert not sys.modules["ottla.client.runtime.loop_thread"]._loops
"""
    run(program, f"127.0.0.1:{find_free_port()}")


def test_a_wrong_argument_is_reported_at_creation():
    with pytest.raises(TypeError, match="did you mean 'value_serializer'"):
        sync.LazyProducer("localhost:9092", value_serialiser=str)


def test_it_sends_flushes_and_connects_again_after_close(ottla_broker):
    with sync.LazyProducer(ottla_broker.address, settings=LINGERING, value_serializer=str) as producer:
        producer.enqueue("t", 1)
        producer.flush()
        assert (producer.delivered_count, producer.failed_count, len(producer.written)) == (1, 0, 1)
        producer.enqueue("t", 2)
        producer.close()
        assert values(ottla_broker) == [b"1", b"2"]
        assert (producer.delivered_count, len(producer.written)) == (2, 1)
        producer.enqueue("t", 3)
    assert values(ottla_broker) == [b"1", b"2", b"3"]


def test_it_runs_transactions(ottla_broker):
    with sync.LazyProducer(ottla_broker.address, settings=ProducerSettings(transactional_id="a")) as producer:
        with pytest.raises(KeyError), producer.transaction():
            producer.send("t", "aborted")
            raise KeyError
        with producer.transaction():
            producer.enqueue("t", "committed")
    assert values(ottla_broker) == [b"committed"]


@pytest.mark.parametrize("is_reachable", [True, False])
def test_concurrent_first_uses_share_one_attempt_and_a_failure_is_retried(ottla_broker, monkeypatch, is_reachable):
    attempts, joined, gate, join = [], [], threading.Event(), lazy._Attempt.join

    def connect(*arguments, **options):
        attempts.append(arguments)
        gate.wait()
        if not is_reachable and len(attempts) == 1:
            raise ClusterUnreachable({"broker": "down"})
        return sync.Producer(*arguments, **options)

    monkeypatch.setattr(lazy, "Producer", connect)
    monkeypatch.setattr(lazy._Attempt, "join", lambda *arguments: joined.append(1) or join(*arguments))
    with sync.LazyProducer(ottla_broker.address) as producer, ThreadPoolExecutor(8) as threads:
        sends = [threads.submit(producer.send, "t", "first") for _ in range(8)]
        wait_until(lambda: len(joined) == 8)
        gate.set()
        assert {type(send.exception()) for send in sends} == {type(None) if is_reachable else ClusterUnreachable}
        assert len(attempts) == 1
        producer.send("t", "later")
    assert values(ottla_broker) == [b"first"] * 8 * is_reachable + [b"later"]


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
@pytest.mark.parametrize("patch", ["", "from gevent import monkey; monkey.patch_all()"], ids=["threads", "gevent"])
def test_a_forked_child_has_its_own_producer_and_leaves_the_parents_alone(ottla_broker, patch):
    program = f"""
{patch}
import os, sys, time, warnings
from ottla.client import ProducerSettings, sync

warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
producer = sync.LazyProducer(sys.argv[1], settings=ProducerSettings(enable_idempotence=False))
producer.send("t", "connected")
producer.enqueue("t", "buffered at the fork")
if os.fork() == 0:
    assert producer.delivered_count == 0
    producer.close()
    producer.send("t", "child")
    producer.enqueue("t", "child at exit")
    sys.exit()
assert os.wait()[1] == 0
producer.send("t", "parent")
"""
    run(program, ottla_broker.address)
    assert sorted(values(ottla_broker)) == [
        b"buffered at the fork",
        b"child",
        b"child at exit",
        b"connected",
        b"parent",
    ]


@pytest.mark.slow
def test_gevent_patches_without_a_warning_after_its_creation():
    """That is the order under `gunicorn -k gevent --preload`."""
    program = """
import sys
from ottla.client import sync
from ottla.client.registry import RegistrySettings

sync.LazyProducer(sys.argv[1]), RegistrySettings()
from gevent import monkey
monkey.patch_all()
"""
    run(program, "localhost:9092")
