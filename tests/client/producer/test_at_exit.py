"""Records that are enqueued while the process exits are delivered, or their loss is reported."""

import multiprocessing
import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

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

# In these three, the main thread still counts as alive after the exit handlers.
UNDER_GEVENT = f"""
from gevent import monkey
monkey.patch_all()
import atexit, sys
atexit.register(lambda: producer.enqueue("t", "late"))
{PRODUCER}
"""

INTERRUPTED_WAIT_FOR_THREADS = f"""
import atexit, signal, sys, threading
atexit.register(lambda: producer.enqueue("t", "late"))
{PRODUCER}
threading._register_atexit(signal.default_int_handler, signal.SIGINT, None)  # as `ThreadPoolExecutor` waits
"""

IMPORTED_BY_A_HANDLER = f"""
import atexit, signal, sys, threading
atexit.register(exec, {PRODUCER + 'producer.enqueue("t", "late")'!r}, globals())
threading._register_atexit(signal.default_int_handler, signal.SIGINT, None)
"""

# Handlers run in reverse order, so this one comes after the first flush and before the report of unclosed producers.
BEFORE_THE_REPORT = f"""
import atexit, sys
from ottla.client import Producer
atexit.register(lambda: producer.enqueue("t", "late"))
{PRODUCER}
"""

CREATED_BEFORE_THE_REPORT = f"""
import atexit, sys
from ottla.client import Producer
atexit.register(exec, {PRODUCER + 'producer.enqueue("t", "late")'!r}, globals())
import ottla.client.sync.producer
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

# A closed handler does not open its file again in this mode, so the file has only what came before `logging.shutdown`.
UNANSWERED = f"""
import logging, sys
logging.basicConfig(filename=sys.argv[2], filemode="w", format="%(message)s")
{PRODUCER}
from ottla.client.producer import producer as module
module.CLEANUP_SECONDS = 0.1
producer.partitions_of("t")
producer.enqueue("t", "early")
"""

UNANSWERED_LATE = f"""
import atexit, sys
from ottla.client.producer import producer as module
module.CLEANUP_SECONDS = 0.1
atexit.register(lambda: producer.enqueue("t", "late"))
{PRODUCER}
producer.partitions_of("t")
"""

DURING_THE_LAST_FLUSH = f"""
import atexit, sys
atexit.register(lambda: producer.enqueue("t", "late").add_done_callback(lambda _: producer.enqueue("t", "too late")))
{PRODUCER}
"""

INTERRUPTED = f"""
import _thread, atexit, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
atexit.register(lambda: sys.argv[2] == "last" and producer.enqueue("t", "late"))
{PRODUCER}
producer.partitions_of("t")
flush = producer._target.flush
producer._target.flush = lambda: (_thread.interrupt_main(), flush())[1]
if sys.argv[2] == "first":
    producer.enqueue("t", "early")
"""

IN_AN_OUTAGE = """
import asyncio, sys
from ottla.client import Producer, ProducerSettings, sync
from ottla.client.producer import producer as module
from ottla.testing import EmbeddedBroker

async def send(broker):
    global producer
    producer = Producer(broker.address)
    await producer.send_and_wait("t", "first")
    broker.stop()
    await producer.enqueue("t", "second")
    while producer._delaying_error() is None:
        await asyncio.sleep(0.01)

with EmbeddedBroker() as broker:
    print(broker.address, file=sys.stderr)
    if sys.argv[2] == "asyncio":
        asyncio.run(send(broker))
    else:
        module.CLEANUP_SECONDS = 0.5
        producer = sync.LazyProducer(broker.address)
        producer.send("t", "first")
        broker.stop()
        producer.enqueue("t", "second")
"""

OPEN_TRANSACTION = """
import sys
from ottla.client import ProducerSettings, sync
producer = sync.Producer(sys.argv[1], settings=ProducerSettings(linger_ms=50_000, transactional_id="id"))
producer.begin_transaction()
producer.enqueue("t", "uncommitted")
"""

LOSS = ", so 1 record may not have been delivered\n"
TIMED_OUT = "the flush at exit timed out (no response yet from {})" + LOSS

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

    def run(program, *arguments):
        command = [sys.executable, "-W", "ignore", "-c", program, ottla_broker.address, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=True)
        return [record.value for record in ottla_broker.records("t")], done.stderr

    return run


@pytest.mark.parametrize(
    "program",
    [LOGGING_SHUTDOWN, DROPPED_BY_A_HANDLER, UNDER_GEVENT, INTERRUPTED_WAIT_FOR_THREADS, IMPORTED_BY_A_HANDLER],
    ids=["logging", "dropped producer", "gevent", "Ctrl-C", "late import"],
)
def test_a_record_of_a_late_exit_handler_is_delivered(run, program):
    values, messages = run(program)
    assert values == [b"late"]
    assert "delivered" not in messages


@pytest.mark.parametrize(
    "program", [BEFORE_THE_REPORT, CREATED_BEFORE_THE_REPORT], ids=["old producer", "new producer"]
)
def test_a_record_that_the_last_flush_delivers_is_not_reported_as_lost(run, program):
    assert run(program) == ([b"late"], "")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_enqueue_waits_only_after_the_last_flush_of_a_worker(run):
    assert run(WORKER_FINALIZER) == ([b"early", b"late"], "")


def test_a_late_record_that_fails_is_logged(run):
    values, messages = run(REJECTED)
    assert values == []
    assert "t-0" in messages


def test_what_the_first_flush_gives_up_on_is_reported_while_logging_works(run, ottla_broker, tmp_path):
    ottla_broker.faults.delay("Produce", 1000)
    run(UNANSWERED, tmp_path / "log")
    assert (tmp_path / "log").read_text() == TIMED_OUT.format(ottla_broker.address)


def test_what_the_last_flush_gives_up_on_is_reported(run, ottla_broker):
    ottla_broker.faults.delay("Produce", 1000)
    assert run(UNANSWERED_LATE)[1] == TIMED_OUT.format(ottla_broker.address)


@pytest.mark.parametrize(
    ("client", "cause"), [("blocking", "the flush at exit timed out"), ("asyncio", "a producer was not closed")]
)
def test_the_report_of_a_loss_in_an_outage_names_the_broker(run, client, cause):
    address, *messages = run(IN_AN_OUTAGE, client)[1].splitlines(keepends=True)
    (report,) = [line for line in messages if line.endswith(LOSS)]
    assert report.startswith(f"{cause} (")
    assert address.strip() in report


def test_the_records_of_an_open_transaction_are_not_blamed_on_a_missing_close(run):
    assert run(OPEN_TRANSACTION) == ([], "a transaction was not committed" + LOSS)


def test_a_record_that_comes_too_late_for_the_last_flush_is_reported(run):
    assert run(DURING_THE_LAST_FLUSH) == ([b"late"], "`enqueue` was called too late for the last flush at exit" + LOSS)


@pytest.mark.parametrize("flush", ["first", "last"])
def test_ctrl_c_during_a_flush_does_not_suppress_the_report(run, ottla_broker, flush):
    ottla_broker.faults.delay("Produce", 1000)
    _, messages = run(INTERRUPTED, flush)
    assert "KeyboardInterrupt" in messages
    assert messages.count(LOSS) == 1
    assert "the flush at exit was interrupted" + LOSS in messages


def test_enqueue_raises_once_the_interpreter_has_stopped_the_thread(run):
    values, messages = run(FINALIZER)
    assert values == []
    assert "the interpreter is shutting down" in messages


WORKERS = """
import multiprocessing, os
from concurrent.futures import ProcessPoolExecutor
from ottla.client import ProducerSettings, sync

producer = sync.LazyProducer(os.environ["ADDRESS"], settings=ProducerSettings(linger_ms=50_000))

def work(value):
    assert not producer.enqueue("t", value).is_done

if __name__ == "__main__":
    for method in multiprocessing.get_all_start_methods():
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
            pool.submit(work, method).result()
"""


def test_a_worker_delivers_its_buffer_however_it_was_started(ottla_broker, tmp_path):
    """A fork server, which is Linux's default, imports the program and then forks each worker."""
    (tmp_path / "program.py").write_text(WORKERS)
    environment = os.environ | {"ADDRESS": ottla_broker.address}
    subprocess.run([sys.executable, tmp_path / "program.py"], env=environment, timeout=100, check=True)
    assert [record.value.decode() for record in ottla_broker.records("t")] == multiprocessing.get_all_start_methods()
