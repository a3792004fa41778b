"""Record what the client and the command line store: dead letters, their receipts and marks, and an export.

At each release, run `python -m tests.released.client_formats tests/released/VERSION` after `snapshot`.
"""

import multiprocessing
import os
import sys
import tempfile
from pathlib import Path

from ottla.client import DeadLetters, sync
from ottla.client.registry import Schema
from ottla.common.schemas.wire import frame
from tests.released.snapshot import KEEP_RECORDS, ottla, pack
from tests.support.process import started
from tests.support.registry import serve_with_registry

ARCHIVE = "client.tar.gz"
POLICY = DeadLetters("billing.dead", bad=ValueError)
REPLAYED = [(None, b"no key"), (b"", b"empty key"), (b"no value", None), (b"\xff", b"\0binary")]
STILL_BAD = [(b"bad", b"first"), (None, b"second")]
EXPORTED = [
    (frame(1, b"\x06ann"), b'{"name": "ann", "n": "?"}'),
    (frame(1, b"\x06bob"), b'{"name": "bob", "n": "?"}'),
    (frame(1, b"\x06eve"), b'{"name":"eve","n":1}'),
]
"""The keys need a registry, and the first two values do not fit their columns. So both kinds of hash are stored."""
QUEUE_POLICY = DeadLetters("jobs.dead", bad=ValueError)
DELIVERY_LIMIT = 2
CRASHED = 70
"""The exit status of a process that `crash` has ended."""


def refuse(record):
    raise ValueError("refused")


def refuse_still_bad(record):
    if (record.key, record.value) in STILL_BAD:
        refuse(record)


def record_letters(directory):
    with started(directory, KEEP_RECORDS, "num.partitions=2") as broker:
        with sync.Producer(broker.address) as producer:
            for key, value in REPLAYED + STILL_BAD:
                producer.send("orders", value, key=key)
        with sync.Consumer(broker.address, group="billing", auto_offset_reset="earliest") as consumer:
            consumer.subscribe("orders")
            consumer.process(refuse, on_error=POLICY, until_end=True)
        with sync.Consumer(broker.address, group="billing") as consumer:
            assert consumer.replay(refuse_still_bad, POLICY) == (len(REPLAYED), len(STILL_BAD))
        broker.stop()


def crash(_):
    os._exit(CRASHED)


def succeed(_):
    pass


def run_queue(address, handler):
    with sync.ShareConsumer(address, group="workers") as consumer:
        consumer.subscribe("jobs")
        consumer.process(handler, on_error=QUEUE_POLICY, until_end=True)


def run_replay(address, handler):
    with sync.Consumer(address, group="billing") as consumer:
        consumer.replay(handler, POLICY)


def run_until_crash(program, address):
    process = multiprocessing.get_context("spawn").Process(target=program, args=(address, crash))
    process.start()
    process.join()
    assert process.exitcode == CRASHED


def record_provisional_letters(address):
    """Store the letters of two jobs. One job succeeds in its last delivery, and the other crashes its worker."""
    ottla("configs", "set", "group", "workers", "share.auto.offset.reset=earliest", "-b", address)
    with sync.Producer(address) as producer:
        producer.send("jobs", b"succeeded")
        for _ in range(DELIVERY_LIMIT - 1):
            run_until_crash(run_queue, address)
        run_queue(address, succeed)
        producer.send("jobs", b"crashed")
        for _ in range(DELIVERY_LIMIT):
            run_until_crash(run_queue, address)


def record_suspect(address):
    """Store two letters, and the marks of three replays that have died in the first letter."""
    with sync.Producer(address) as producer:
        for key in (b"suspect", b"harmless"):
            producer.send("orders", b"order", key=key)
    with sync.Consumer(address, group="billing", auto_offset_reset="earliest") as consumer:
        consumer.subscribe("orders")
        consumer.process(refuse, on_error=POLICY, until_end=True)
    for _ in range(3):
        run_until_crash(run_replay, address)


def record_crashes(directory):
    with started(directory, KEEP_RECORDS, f"group.share.delivery.count.limit={DELIVERY_LIMIT}") as broker:
        record_provisional_letters(broker.address)
        record_suspect(broker.address)
        broker.stop()


def record_export(path):
    with tempfile.TemporaryDirectory() as directory, serve_with_registry(directory) as broker:
        with sync.RegistryClient(broker.api.url) as registry:
            assert registry.register("people-key", Schema('"string"')) == 1
        with sync.Producer(broker.address) as producer:
            for key, value in EXPORTED:
                producer.send("people", value, key=key, partition=0)
        options = ("--registry", broker.api.url, "--on-error", "column", "--type", "n=bigint")
        ottla("export", "people", path, *options, "-b", broker.address)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        scratch = Path(temporary)
        record_letters(scratch / "letters")
        record_crashes(scratch / "crashes")
        record_export(scratch / "people.parquet")
        pack(scratch, Path(sys.argv[1], ARCHIVE))
