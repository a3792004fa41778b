"""A long wait after an interruption says what it waits for, and how to end it."""

import asyncio
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from ottla.cli.commands.produce.sender import topic_sender
from ottla.cli.common.output import SHUTDOWN_SECONDS
from ottla.client import ProducerSettings
from ottla.common.protocol.apis import ApiKey
from ottla.errors import NotEnoughReplicas
from ottla.toolkit.loading.input_record import InputRecord, runs_of
from tests.client.scripted import BOOTSTRAP, TOPIC, ScriptedCluster, refuse, silence
from tests.client.scripted_producer import a_producer, send_each, throttle

ADVICE = "; press Ctrl-C repeatedly to stop waiting, which may lose records"


def close_while_handling(error, *responses):
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, *responses)

    async def work():
        producer = a_producer(max_in_flight=1)
        await producer.start()
        await send_each(producer, b"first", b"second")
        with suppress(error):
            try:
                raise error
            finally:
                await producer.close()

    cluster.run(work)
    assert cluster.logs[0].values == [b"first", b"second"]


@pytest.mark.parametrize("error", [asyncio.CancelledError, KeyboardInterrupt, SystemExit])
def test_a_throttled_close_after_an_interruption_is_explained_once(caplog, error):
    close_while_handling(error, throttle(20_000))
    assert caplog.messages == [f"waiting for the delivery of 1 record (a quota throttles this client){ADVICE}"]


@pytest.mark.parametrize(
    ("responses", "obstacle"),
    [([silence], "(no response yet from "), ([refuse(NotEnoughReplicas)] * 10, "(last error: ")],
    ids=["silence", "errors"],
)
def test_the_notice_names_the_obstacle(caplog, responses, obstacle):
    close_while_handling(KeyboardInterrupt, *responses)
    (notice,) = caplog.messages
    assert obstacle in notice


@pytest.mark.parametrize(("error", "milliseconds"), [(KeyboardInterrupt, 2_000), (LookupError, 20_000)])
def test_a_short_wait_and_one_without_an_interruption_are_silent(caplog, error, milliseconds):
    close_while_handling(error, throttle(milliseconds))
    assert not caplog.messages


@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_slow_flush_after_another_error_is_explained_only_on_a_terminal(caplog, monkeypatch, is_terminal):
    monkeypatch.setattr("os.isatty", lambda _: is_terminal)
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, throttle(20_000))

    async def work():
        with suppress(LookupError):
            async with a_producer(max_in_flight=1) as producer:
                await send_each(producer, b"first", b"second")
                raise LookupError

    cluster.run(work)
    assert len(caplog.messages) == is_terminal


def test_an_interrupted_command_explains_its_wait_and_reports_its_loss_before_the_forced_exit(caplog, capsys):
    cluster = ScriptedCluster()
    cluster.reply(ApiKey.PRODUCE, *[throttle(4_000)] * 50)

    async def chunks():
        yield runs_of(InputRecord("input", None, b"value") for _ in range(50))
        asyncio.current_task().cancel()
        await asyncio.sleep(1)

    async def work():
        sender = topic_sender(BOOTSTRAP, TOPIC, ProducerSettings(batch_size=0, max_in_flight=1))
        await sender.producer.start()
        began = asyncio.get_running_loop().time()
        await asyncio.wait([asyncio.create_task(sender.send_all(chunks()))])
        await sender.producer.abandon()
        return asyncio.get_running_loop().time() - began

    assert cluster.run(work) < SHUTDOWN_SECONDS
    assert caplog.messages[0].endswith(f"records (a quota throttles this client){ADVICE}")
    assert "may not have been delivered" in capsys.readouterr().err


LOAD = """
import signal, sys
from ottla.client import sync
from ottla.client.network import wait_notice
from ottla.client.producer import producer as module
wait_notice.NOTICE_SECONDS, module.CLEANUP_SECONDS = 0.1, 1000
signal.signal(signal.SIGINT, signal.default_int_handler)
producer = sync.LazyProducer(sys.argv[1])

def load():
    producer.partitions_of("t")
    producer.enqueue("t", "value")
    signal.raise_signal(signal.SIGINT)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="sends SIGINT")
@pytest.mark.parametrize(
    "ending",
    ["with producer: load()", "try: load()\nfinally: producer.close()", "load()"],
    ids=["with", "finally", "exit"],
)
def test_a_second_ctrl_c_ends_the_wait_of_a_blocking_producer_as_the_notice_says(ottla_broker, ending):
    ottla_broker.create_topic("t")
    ottla_broker.faults.delay("Produce", 1000)
    command = [sys.executable, "-c", LOAD + ending, ottla_broker.address]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as program:
        try:
            notice = next(line for line in program.stderr if line.startswith("waiting"))
            program.send_signal(signal.SIGINT)
            program.wait(20)
        finally:
            program.kill()
        assert "1 record" in program.stderr.read()
    assert notice == f"waiting for the delivery of 1 record (no response yet from {ottla_broker.address}){ADVICE}\n"


def test_a_slow_flush_at_a_normal_exit_is_silent(ottla_broker):
    ottla_broker.create_topic("t")
    ottla_broker.faults.delay("Produce", 0.5)
    command = [sys.executable, "-c", LOAD + "producer.enqueue('t', 'value')", ottla_broker.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr, len(ottla_broker.records("t"))) == (0, "", 1)
