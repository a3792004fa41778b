"""Record what the client and the command line store: dead letters with their receipts, and an export with its hashes.

At each release, run `python -m tests.released.client_formats tests/released/VERSION` after `snapshot`.
"""

import sys
import tempfile
from pathlib import Path

from ottla.client import DeadLetters, sync
from ottla.client.registry import Schema
from ottla.schemas.wire import frame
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
        record_export(scratch / "people.parquet")
        pack(scratch, Path(sys.argv[1], ARCHIVE))
