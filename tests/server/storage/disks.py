"""The disk of the storage tests, and a `LogManager` on one that can fail, be corrupted and outlive a crash."""

import errno
from itertools import count
from pathlib import Path
from random import Random

from ottla.common.config.log_config import LogConfig
from ottla.common.records.batch import split_batches
from ottla.common.records.control import ControlType, marker_of
from ottla.model import ProducerIdentity, TxnMarker
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.log.inventory import remove_inventory
from ottla.server.storage.tools.partition_files import read_partition
from ottla.server.storage.tools.repair import repair_partition
from ottla.server.storage_interface import ReadLimit
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.faults import Faults, FaultyFileSystem
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, take_bytes
from tests.support.batches import writable_batch


class FaultyDisk(FaultyFileSystem):
    """A file system, by default the local one, that records its calls and fails those that a test selects."""

    def __init__(self, files=None, *, cut_at=None):
        super().__init__(files or LocalFileSystem(), Faults(Random(0), cut_at))
        self.history = self.faults.history = []
        self.heal()

    def fail(self, *calls, path="", error=errno.EIO, torn_bytes=None):
        """Until `heal`, fail these calls, or all, on the files whose path contains `path`."""
        others = self.faults.fails
        if torn_bytes is not None:
            self.faults.torn_bytes = torn_bytes

        def fails(call, file):
            if (call in calls or not calls) and path in file:
                self.faults.error = error
                return True
            return others is not None and others(call, file)

        self.faults.fails = fails

    def fill(self, *calls, **options):
        """`fail` as a full disk does."""
        self.fail(*calls, error=errno.ENOSPC, **options)

    def heal(self):
        self.faults.fails = self.faults.torn_bytes = None

    def paths(self, *calls):
        """Return the path of each of these calls so far."""
        return [path for call, path, _ in self.history if call in calls]

    def read_positions(self):
        return [position for call, _, position in self.history if call == "pread"]


def wrong_files(disk, directory):
    """Return what is wrong in a partition's files, including what a start would mend."""
    found = read_partition(disk, directory)
    return found.damage + found.derived


def fail_in_turn(make, error=errno.EIO, duration=1):
    """Yield a new `make()`, a disk or partition, for each file operation of the caller's loop body but its syncs.

    That operation fails, and so do the next ones, `duration` in all. The last run has no failure.
    """
    for first in count():
        subject, calls = make(), count(-first)
        subject.faults.error = error
        subject.faults.fails = lambda call, _, calls=calls: "sync" not in call and 0 <= next(calls) < duration
        yield first, subject
        if next(calls) <= 0:
            return


class SimulatedPartition:
    """The partition `TP`. There is no journal, which would restore corrupt bytes."""

    directory = f"/data/{TP}"

    def __init__(self, *, fsync=True, properties=(), **config):
        self.config = LogConfig(**config)
        self.disk_clock = ManualClock(START_WALL_MS)
        self.disk = MemoryFileSystem(self.disk_clock)
        self.topic_id = TOPIC_ID
        self._options = {"fsync": fsync, "properties": {"ottla.journal.bytes": "0", **dict(properties)}}
        self._sequences = {}
        self.start()

    def start(self, cut_at=None):
        files = FaultyDisk(self.disk, cut_at=cut_at)
        self.faults, self.fail, self.fill, self.heal = files.faults, files.fail, files.fill, files.heal
        self.history, self.paths = files.history, files.paths
        running = LogHarness(Path("/data"), filesystem=files, config=self.config, **self._options)
        self.manager, self.advance, self.clock = running.manager, running.advance, running.clock
        self.offload = running.offload
        self.manager.create(TP, self.topic_id, self.config)
        self.logs = self.manager.for_format(self.config)

    def kill(self):
        self.disk = self.disk.kill()

    def cut_power(self):
        self.disk = self.disk.cut_power(Random(0))

    def stop(self):
        self.manager.close()

    def problems(self):
        return {problem.kind for problem in self.manager.health.problems()}

    def append(self, *values, **options):
        ticket = self.logs.begin_append(TP, writable_batch(*values, **options), 0)
        self.advance(0)
        return ticket.base_offset

    def append_transactional(self, producer_id, value, **options):
        sequence = self._sequences.get(producer_id, 0)
        offset = self.append(value, producer=(producer_id, 0, sequence), is_transactional=True, **options)
        self._sequences[producer_id] = sequence + 1
        return offset

    def end_transaction(self, producer_id, *, commit):
        marker = TxnMarker(
            producer=ProducerIdentity(producer_id, 0), is_commit=commit, coordinator_epoch=0, transaction_version=0
        )
        ticket = self.logs.append_marker(TP, marker, 0)
        self.advance(0)
        return ticket.base_offset

    def read_committed(self):
        """Return the values by offset, as a `read_committed` consumer gets them."""
        offsets, values = self.logs.offsets(TP), {}
        offset = offsets.log_start_offset
        while offset < offsets.last_stable_offset:
            result = self.logs.read(TP, offset, ReadLimit(1 << 20, offsets.last_stable_offset, True))
            aborted, batches = list(result.aborted_transactions), list(split_batches(take_bytes(result)))
            assert batches, f"no progress at offset {offset}"
            for batch in batches:
                assert batch.is_crc_valid()
                begun = [
                    one
                    for one in aborted
                    if one.producer_id == batch.producer_id and one.first_offset <= batch.last_offset
                ]
                if batch.is_control:
                    if (marker := marker_of(batch)) and marker.type is ControlType.ABORT:
                        aborted = [one for one in aborted if one not in begun]
                elif not begun:
                    values |= {record.offset: record.value for record in batch.records() if record.offset >= offset}
                offset = batch.last_offset + 1
        return values

    def files(self, *suffixes):
        paths = (f"{self.directory}/{name}" for name in self.disk.list(self.directory) if name.endswith(suffixes))
        return {path: self.disk.read(path) for path in paths}

    def remove_inventory(self):
        """For a test that changes a segment as if it were not synced yet, or as if the broker had removed it."""
        remove_inventory(self.disk, self.directory)

    def locate(self, offset):
        """Return the path, position and size of a batch."""
        for path, data in self.files(".log").items():
            position = 0
            for batch in split_batches(data):
                if batch.last_offset >= offset:
                    return path, position, batch.size_in_bytes
                position += batch.size_in_bytes
        raise LookupError(offset)

    def overwrite(self, path, position, data):
        file = self.disk.open(path)
        file.pwrite(data, position)
        file.sync()

    def flip(self, path, position, bit=0):
        self.overwrite(path, position, bytes([self.disk.read(path)[position] ^ 1 << bit]))

    def repair(self, **options):
        """Kill, repair and restart. Returns the descriptions of the removed bytes."""
        self.kill()
        findings = repair_partition(self.disk, self.directory, **options)
        assert not wrong_files(self.disk, self.directory)
        self.start()
        assert not self.problems()
        return "\n".join(finding.problem for finding in findings if finding.path.endswith((".log", ".jafka")))
