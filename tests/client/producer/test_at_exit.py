"""Records that are enqueued while the process exits are delivered, or their loss is reported."""

import os
import subprocess
import sys

import pytest

PRODUCER = """
from ottla.client import ProducerSettings, sync
producer = sync.Producer(sys.argv[1], settings=ProducerSettings(linger_ms=50_000))
"""

LOGGING_SHUTDOWN = f"""
import logging.handlers, sys
{PRODUCER}
class ToTopic(logging.Handler):
    def emit(self, record):
        producer.enqueue("t", record.getMessage())

log = logging.getLogger("application")
log.addHandler(logging.handlers.MemoryHandler(10, target=ToTopic()))
log.warning("late")
"""

DROPPED_BY_A_HANDLER = """
import atexit, sys
atexit.register(lambda: sync.Producer(sys.argv[1]).enqueue("t", "late"))
from ottla.client import sync
sync.shared_loop()
"""

WORKER_FINALIZER = f"""
import multiprocessing.util, sys
import ottla.client.sync

def work():
    exec({PRODUCER!r}, globals())
    assert not producer.enqueue("t", "early").is_done
    multiprocessing.util.Finalize(None, producer.enqueue, ("t", "late"), exitpriority=-1)

multiprocessing.get_context("fork").Process(target=work).start()
"""

REJECTED = f"""
import atexit, sys
atexit.register(lambda: producer.enqueue("t", bytes(5000)))
{PRODUCER}
"""

FINALIZER = f"""
import sys
{PRODUCER}
class Buffer:
    def __del__(self, enqueue=producer.enqueue):
        enqueue("t", "too late")

buffer = Buffer()
"""


@pytest.fixture
def run(ottla_broker):
    """Runs a program. Returns the values in the topic, and what the program has printed."""
    ottla_broker.create_topic("t", configs={"max.message.bytes": "2000"})

    def run(program):
        command = [sys.executable, "-W", "ignore", "-c", program, ottla_broker.address]
        done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)
        return [record.value for record in ottla_broker.records("t")], done.stderr

    return run


@pytest.mark.parametrize("program", [LOGGING_SHUTDOWN, DROPPED_BY_A_HANDLER], ids=["logging", "dropped producer"])
def test_a_record_of_a_late_exit_handler_is_delivered(run, program):
    values, messages = run(program)
    assert values == [b"late"]
    assert "delivered" not in messages


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_enqueue_waits_only_after_the_last_flush_of_a_worker(run):
    assert run(WORKER_FINALIZER) == ([b"early", b"late"], "")


def test_a_late_record_that_fails_is_logged(run):
    values, messages = run(REJECTED)
    assert values == []
    assert "t-0" in messages


def test_enqueue_raises_once_the_interpreter_has_stopped_the_thread(run):
    values, messages = run(FINALIZER)
    assert values == []
    assert "the interpreter is shutting down" in messages
