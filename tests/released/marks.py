"""Record the marks of a restore, of an interrupted erasure, and of the absent names in an export.

At each release, run `python -m tests.released.marks tests/released/VERSION` after `snapshot`.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from ottla.client import sync
from ottla.client.admin import ConfigResource, ConfigSource
from tests.released.snapshot import KEEP_RECORDS, ottla, pack
from tests.support.polling import wait_until
from tests.support.process import started

ARCHIVE = "marks.tar.gz"
SETTINGS = (KEEP_RECORDS, "offsets.retention.minutes=50000000", "offsets.topic.num.partitions=1")
OWN_SETTINGS = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.7"}
ERASE = ("topics", "erase", "carts", "--key", "ann")
CARTS = [(b"ann", b'{"items":{"tea":1}}'), (b"bob", b'{"items":{"cake":2}}')]


def own_settings(address):
    with sync.Admin(address) as admin:
        (entries,) = admin.describe_configs([ConfigResource.topic("carts")]).values()
    return {name: entry.value for name, entry in entries.items() if entry.source is ConfigSource.TOPIC}


def record_restore_and_export(scratch):
    with tempfile.TemporaryDirectory() as temporary:
        original, backup = Path(temporary, "original"), Path(temporary, "backup")
        with started(original, *SETTINGS) as broker:
            ottla("topics", "create", "carts", "-b", broker.address)
            ottla("configs", "set", "topic", "carts", *map("=".join, OWN_SETTINGS.items()), "-b", broker.address)
            with sync.Producer(broker.address) as producer:
                for key, value in CARTS:
                    producer.send("carts", value, key=key)
            ottla("export", "carts", scratch / "carts.parquet", "-b", broker.address)
            broker.stop()
        ottla("backup", "create", backup, "--data", original)
        ottla("backup", "restore", backup, "--data", scratch / "data")


def interrupt_an_erasure(directory):
    with started(directory, *SETTINGS, "log.cleaner.backoff.ms=3600000") as broker:
        with subprocess.Popen([sys.executable, "-m", "ottla", *ERASE, "-b", broker.address]) as command:
            try:
                wait_until(lambda: own_settings(broker.address) != OWN_SETTINGS, "the temporary settings")
            finally:
                command.kill()
        broker.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        record_restore_and_export(Path(folder))
        interrupt_an_erasure(Path(folder, "data"))
        pack(folder, Path(sys.argv[1], ARCHIVE))
