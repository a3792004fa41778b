"""A logging handler may use a blocking client, although the client logs too."""

import subprocess
import sys

PROGRAM = """
import logging, sys, threading
from ottla.client import logs, sync
logs.HANDLER_SECONDS = 0.01
producer = sync.Producer(sys.argv[1])
sent = threading.Semaphore(0)

class Shipper(logging.Handler):
    def emit(self, record):
        producer.send("log", record.name, timestamp_ms=int(record.created))  # seconds, which draws a warning
        sent.release()

logging.getLogger().addHandler(Shipper())
logging.getLogger("application").warning("started")
sent.acquire(), sent.acquire()
producer.close()
"""


def test_a_handler_that_sends_records_also_gets_the_warnings_of_its_producer(ottla_broker):
    subprocess.run([sys.executable, "-c", PROGRAM, ottla_broker.address], timeout=60, check=True)
    assert [record.value for record in ottla_broker.records("log")] == [b"application", b"ottla.client.producer.router"]
