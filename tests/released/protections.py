"""Record the state that protects records and access: the pauses of two restores, and the ACLs that a mirror has copied.

At each release, run `python -m tests.released.protections tests/released/VERSION` after `snapshot`. It takes two
minutes, because a pause is measured by the real clock.
"""

import sys
import tempfile
import time
from pathlib import Path

from ottla.client import sync
from tests.released.snapshot import KEEP_RECORDS, SETTINGS, ottla, pack
from tests.support.process import started

ARCHIVE = "protections.tar.gz"
AUTHORIZER = (KEEP_RECORDS, *(f"{name}={SETTINGS[name]}" for name in ("authorizer.class.name", "super.users")))
RETENTION_SECONDS = 3600
SECONDS_LEFT = {"kept": 90, "expired": -90}
"""By topic, how long its record had left at the first backup."""
NO_RETENTION_PASS = "log.initial.task.delay.ms=3600000"


def restore_a_backup(source, target):
    with tempfile.TemporaryDirectory() as temporary:
        ottla("backup", "create", Path(temporary, "backup"), "--data", source)
        ottla("backup", "restore", Path(temporary, "backup"), "--data", target)


def record_pauses(directory):
    """Store a pause that has ended and one that has not. The record in `kept` has expired without either."""
    with tempfile.TemporaryDirectory() as temporary:
        original, restored = Path(temporary, "original"), Path(temporary, "restored")
        with started(original, NO_RETENTION_PASS) as broker, sync.Producer(broker.address) as producer:
            for topic, seconds in SECONDS_LEFT.items():
                retention = f"retention.ms={RETENTION_SECONDS * 1000}"
                ottla("topics", "create", topic, "--config", retention, "-b", broker.address)
                producer.send(topic, topic, timestamp_ms=int(time.time() - RETENTION_SECONDS + seconds) * 1000)
            producer.close()
            broker.stop()
        restore_a_backup(original, restored)
        time.sleep(SECONDS_LEFT["kept"] + 10)
        with started(restored, NO_RETENTION_PASS) as broker:
            broker.stop()
        restore_a_backup(restored, directory)


def record_copied_acls(scratch):
    """Store a source and its mirror. Both allow `own` and `copied`, but the mirror had the ACL of `own` before."""
    with started(scratch / "source", *AUTHORIZER) as source, started(scratch / "target", *AUTHORIZER) as target:
        ottla("topics", "create", "orders", "-b", source.address)
        for user, broker in (("own", source), ("copied", source), ("own", target)):
            ottla("acls", "add", f"User:{user}", "read", "--topic", "orders", "-b", broker.address)
        ottla("mirror", "run", "--source", source.address, "-b", target.address, "--until", "end")
        source.stop()
        target.stop()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        record_copied_acls(Path(folder))
        record_pauses(Path(folder, "restored"))
        pack(folder, Path(sys.argv[1], ARCHIVE))
