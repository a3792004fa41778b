"""A log manager with a journal in use, on a disk that can fail and lose power."""

import errno
from copy import deepcopy
from pathlib import Path
from random import Random

from ottla.common.config.log_config import LogConfig
from ottla.model import TopicPartition
from ottla.server.storage.logdir.quorum_state import QuorumState, write_quorum_state
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import TOPIC_ID, LogHarness, read_all
from tests.support.batches import writable_batch

A, B, C = PARTITIONS = [TopicPartition("t", number) for number in range(3)]
JOURNAL = "/data/ottla-journal"
JOURNAL_BYTES = 18 * 4096
"""Eight small frames in each half."""


def segment(partition, base_offset=0):
    return f"/data/{partition}/{base_offset:020}.log"


class Storage(LogHarness):
    """One run of a manager. The pairs of call and path in `failing` raise `faults.error`."""

    def __init__(self, disk=None, *, cut_at=None, failing=(), error=errno.EIO, settings=(), has_topic=None):
        clock = ManualClock(START_WALL_MS)
        self.disk = disk or MemoryFileSystem(clock)
        self.files = FaultyDisk(self.disk, cut_at=cut_at)
        self.failing, self.faults, self._has_topic = set(failing), self.files.faults, has_topic
        self.faults.fails, self.faults.error = lambda call, path: (call, path) in self.failing, error
        properties = {"log.dirs": "/data,/more", "ottla.journal.bytes": str(JOURNAL_BYTES), **dict(settings)}
        super().__init__(Path("/data"), clock=clock, fsync=True, filesystem=self.files, properties=properties)

    def _load(self, _config):
        self.manager.find_logs()
        self.manager.begin(self._has_topic)
        self.manager.resolve_deleted(lambda topic_id, _: "t" if topic_id == TOPIC_ID else None)
        self.manager.recover()

    def create(self, partition, topic_id=TOPIC_ID, **config):
        self.manager.loader.registry.prefer(partition, self.manager.directories[0])
        self.manager.create(partition, topic_id, LogConfig(**config))

    def begin(self, partition, value=b"value", **options):
        return self.manager.begin_append(partition, writable_batch(value, key=b"key", **options), 0)

    def append(self, *partitions, value=b"value"):
        """Append in one event-loop iteration, and return the open files that were synced."""
        self.files.history.clear()
        tickets = [self.begin(partition, value) for partition in partitions]
        self.offload.run_all()
        assert all(ticket.is_durable for ticket in tickets)
        return self.files.paths("sync")

    def contents(self):
        return {
            partition: [
                (one.offset, one.value) for batch in read_all(self.manager, partition) for one in batch.records()
            ]
            for partition in self.manager.partitions()
        }

    def power_cuts(self):
        """Yield disks that a power cut at this moment could leave."""
        return (self.disk.cut_power(Random(seed)) for seed in range(12))

    def killed(self):
        return deepcopy(self.disk.kill())

    def check_durable(self, expected=None):
        expected = expected or self.contents()
        for disk in self.power_cuts():
            assert Storage(disk).contents() == expected
            assert not set_aside(disk)


def journaling(disk=None, failing=(), settings=(), **config):
    """Return a storage whose next small appends go through an empty journal."""
    storage = Storage(disk, failing=failing, settings=settings)
    for partition in PARTITIONS:
        storage.create(partition, **config)
    storage.append(*PARTITIONS, value=b"first")
    storage.append(*PARTITIONS, value=b"second")
    return storage


def set_aside(disk):
    return [name for name in disk.list("/data") if name.endswith(".unapplied")]


def elect(disk, epoch):
    disk.make_directory("/data/__cluster_metadata-0")
    write_quorum_state(disk, "/data/__cluster_metadata-0/quorum-state", QuorumState(1, epoch))


def lose_last_records():
    """Return a disk on which only the journal has the last record of A and then of B, and the acknowledged contents."""
    disk = Storage().killed()
    elect(disk, 1)
    storage = journaling(disk)
    synced = {partition: disk.read(segment(partition)) for partition in (A, B)}
    storage.append(A)
    storage.append(B)
    disk = storage.disk.cut_power(Random(0))
    for partition, data in synced.items():
        disk.replace(segment(partition), data)
    return disk, storage.contents()


def flip(disk, path, position):
    data = bytearray(disk.read(path))
    data[position] ^= 0xFF
    disk.replace(path, bytes(data))
