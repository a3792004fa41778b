"""A log manager with a journal in use, on a disk that can fail and lose power."""

import errno
from copy import deepcopy
from random import Random

from ottla.clock import Timers
from ottla.config.broker_config import BrokerConfig
from ottla.config.log_config import LogConfig
from ottla.model import TopicPartition
from ottla.storage.logdir.quorum_state import QuorumState, write_quorum_state
from ottla.storage.manager import LogManager
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.faults import Faults, FaultyFileSystem
from ottla.testing.memory import MemoryFileSystem
from tests.storage.crashes import read_all
from tests.storage.harness import TOPIC_ID, ManualOffload
from tests.support.batches import writable_batch

A, B, C = PARTITIONS = [TopicPartition("t", number) for number in range(3)]
JOURNAL = "/data/ottla-journal"
JOURNAL_BYTES = 18 * 4096
"""Eight small frames in each half."""


def segment(partition, base_offset=0):
    return f"/data/{partition}/{base_offset:020}.log"


class Storage:
    """One run of a manager. `calls` lists its file operations, and those in `failing` raise `faults.error`."""

    def __init__(self, disk=None, *, cut_at=None, failing=(), error=errno.EIO, settings=(), has_topic=None):
        self.clock, self.timers, self.offload = ManualClock(START_WALL_MS), Timers(), ManualOffload()
        self.disk = disk or MemoryFileSystem(self.clock)
        self.calls, self.failing = [], set(failing)
        self.faults = Faults(Random(0), cut_at)
        self.faults.fails, self.faults.error = self._fails, error
        properties = {"log.dirs": "/data,/more", "ottla.journal.bytes": str(JOURNAL_BYTES), **dict(settings)}
        config = BrokerConfig.from_properties(properties)
        files = FaultyFileSystem(self.disk, self.faults)
        self.manager = LogManager(config, self.clock, self.offload, files)
        self.manager.open()
        self.manager.find_logs()
        self.manager.begin(has_topic)
        self.manager.resolve_deleted(lambda topic_id, _: "t" if topic_id == TOPIC_ID else None)
        self.manager.recover()
        self.manager.start_maintenance(self.timers, config)

    def _fails(self, call, path):
        self.calls.append((call, path))
        return (call, path) in self.failing

    def create(self, partition, topic_id=TOPIC_ID, **config):
        self.manager.loader.registry.prefer(partition, self.manager.directories[0])
        self.manager.create(partition, topic_id, LogConfig(**config))

    def begin(self, partition, value=b"value", **options):
        return self.manager.begin_append(partition, writable_batch(value, key=b"key", **options), 0)

    def append(self, *partitions, value=b"value"):
        """Append in one event-loop iteration, and return the open files that were synced."""
        self.calls.clear()
        tickets = [self.begin(partition, value) for partition in partitions]
        self.offload.run_all()
        assert all(ticket.is_durable for ticket in tickets)
        return [path for call, path in self.calls if call == "sync"]

    def advance(self, seconds):
        self.clock.advance(seconds)
        self.timers.run_due(self.clock.monotonic())
        self.offload.run_all()

    def stop(self):
        self.manager.prepare_close()
        self.offload.run_all()
        self.manager.close()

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
