"""A logging handler may use a blocking client, although the client logs too."""

import subprocess
import sys

import pytest

PROGRAM = """
import logging, sys, threading
from ottla.client import sync
from ottla.client.producer.queueing import QueueingProducer
from ottla.client.runtime import logs
logs.HANDLER_SECONDS = 0.01
producer = sync.Producer(sys.argv[1])
sent = threading.Semaphore(0)

def warn_and_send(self, record, send=QueueingProducer.send_in_order):
    async def on_the_loop():
        if record.value == b"application":
            logs.client_logger("ottla.client.producer").warning("slow")
        return await send(self, record)
    return on_the_loop()

QueueingProducer.send_in_order = warn_and_send

class Shipper(logging.Handler):
    def emit(self, record):
        producer.send("log", record.name)
        sent.release()

logging.getLogger().addHandler(Shipper())
logging.getLogger("application").warning("started")
sent.acquire(), sent.acquire()
producer.close()
"""


def test_a_handler_that_sends_records_also_gets_the_warnings_of_its_producer(ottla_broker):
    subprocess.run([sys.executable, "-c", PROGRAM, ottla_broker.address], timeout=60, check=True)
    assert [record.value for record in ottla_broker.records("log")] == [b"application", b"ottla.client.producer"]


CONFIGURED = """
import logging, logging.config, sys
from ottla.client import ClusterSettings, ConnectionSettings, sync
from ottla.client.runtime import logs
logs.HANDLER_SECONDS = 0.01
address, level = sys.argv[1:]

async def resolve(host, port):
    logging.getLogger("a.library.that.the.loop.imports")
    return host, port

class Shipper(logging.Handler):
    def __init__(self):
        super().__init__()
        self.producer = sync.Producer(address, cluster=ClusterSettings(ConnectionSettings(resolve=resolve)))
        self.addFilter(lambda record: record.name != "asyncio")

    def emit(self, record):
        if not self.producer._target.inbox.is_closed:
            self.producer.send("log", record.getMessage())

    def close(self):
        self.producer.close()

for word in ("first", "second"):  # the second call closes the first handler, also under the lock
    logging.config.dictConfig({
        "version": 1,
        "disable_existing_loggers": False,
        "handlers": {"kafka": {"()": Shipper}},
        "root": {"handlers": ["kafka"], "level": level},
    })
    logging.getLogger("shop").info(word)
"""


@pytest.mark.slow
@pytest.mark.parametrize("level", ["INFO", "DEBUG"])
def test_a_handler_can_create_and_close_its_producer_under_dictconfig(ottla_broker, level):
    """At DEBUG the handler also gets the trace of its own requests."""
    subprocess.run([sys.executable, "-c", CONFIGURED, ottla_broker.address, level], timeout=60, check=True)
    values = [record.value for record in ottla_broker.records("log")]
    assert [value for value in values if not value.startswith((b"->", b"<-"))] == [b"first", b"second"]
