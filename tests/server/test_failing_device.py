"""A broker on a device whose writes really fail: a thin volume, whose pool runs out of space.

The file system still sees free blocks, so a write succeeds, and only its fsync fails. The volume is an ext4 image on a
small tmpfs. Both are mounted in a namespace of their own, so they vanish with the test, even if it is killed.
Mounting needs root and a loop device. Without them, the test is skipped, and test_async_fsync.py covers the library.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.client import ClusterSettings, ConnectionSettings, ProducerSettings, sync
from ottla.errors import KafkaError
from tests.support.offsets import offsets
from tests.support.process import OTTLA, command, serving


def can_mount():
    if sys.platform != "linux" or os.geteuid() != 0:
        return False
    probe = "command -v mkfs.ext4 && unshare --mount losetup --find"
    return subprocess.run(probe, shell=True, capture_output=True, check=False).returncode == 0


pytestmark = [pytest.mark.slow, pytest.mark.skipif(not can_mount(), reason="needs root, mkfs.ext4 and a loop device")]

VALUE = b"x" * 5000
IMPATIENT = ProducerSettings(delivery_timeout_ms=3000)
CLUSTER = ClusterSettings(connection=ConnectionSettings(request_timeout_ms=2500))


class ThinVolume:
    def __init__(self, folder, holder):
        self._data = folder / "volume" / "data"
        self._inside = ["nsenter", f"--target={holder.pid}", "--mount"]
        self._folder = folder

    def run(self, script):
        subprocess.run([*self._inside, "sh", "-ec", f"cd {self._folder}; {script}"], check=True)

    def serve(self):
        return serving(command(self._data, program=(*self._inside, *OTTLA)))

    def exhaust_pool(self):
        self.run("cat /dev/zero > pool/filler 2> /dev/null || true")

    def repair(self):
        """Mount the volume again, so that it has only what reached the device."""
        self.run("umount volume; rm pool/filler; e2fsck -fy pool/image || test $? = 1; mount -o loop pool/image volume")


@pytest.fixture
def volume(tmp_path):
    namespace = ["unshare", "--mount", "sh", "-c", "echo; cat"]
    with subprocess.Popen(namespace, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"\n"
        volume = ThinVolume(tmp_path, holder)
        volume.run(
            "mkdir pool volume; mount -t tmpfs -o size=48m none pool; truncate -s 4G pool/image;"
            "mkfs.ext4 -q -J size=16 -N 4096 -E lazy_itable_init=0,lazy_journal_init=0,nodiscard pool/image;"
            "mount -o loop pool/image volume"
        )
        yield volume


def has_kernel_queue(broker):
    return "/[aio]" in Path(f"/proc/{broker.process.pid}/maps").read_text()


@pytest.mark.parametrize("is_asynchronous", [False, True], ids=["threads", "kernel"])
def test_no_record_is_acknowledged_after_its_fsync_has_failed(volume, is_asynchronous):
    """Threads make a broker's first fsyncs, and the kernel's queue makes the later ones."""
    with volume.serve() as broker:
        with sync.Producer(broker.address) as producer:
            acknowledged = [producer.send("t", VALUE)]
            while is_asynchronous and not has_kernel_queue(broker):
                assert len(acknowledged) < 2000, "the broker stays with threads"
                acknowledged.append(producer.send("t", VALUE))
        volume.exhaust_pool()
        with pytest.raises(KafkaError), sync.Producer(broker.address, settings=IMPATIENT, cluster=CLUSTER) as producer:
            for _ in range(20):
                acknowledged.append(producer.send("t", VALUE))
        assert "flush failed: [Errno" in broker.output
    volume.repair()
    with volume.serve() as broker:
        [end_offset] = offsets(broker.address, "t").values()
    assert end_offset >= len(acknowledged)
