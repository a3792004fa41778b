"""`Durability`: checks that what is acknowledged would survive a power cut that keeps nothing unsynced.

A random cut rarely hits the moment between an early acknowledgement and its sync. These checks look at every one.
"""

import re
from types import SimpleNamespace

from ottla.common.records.crc32c import crc32c
from ottla.model import METADATA_TOPIC, OFFSETS_TOPIC, format_uuid
from ottla.server.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.server.storage.journal.layout import decode_entries, decode_key, read_frames, read_header
from tests.simulation.model import Violation

SEGMENT = re.compile(r"(.*)/(\d{20})\.log(\.swap)?")
REMOVE_TOPIC_RECORD = b"\x09\x00"
HEADER_BYTES = 61


class Durability:
    def __init__(self, world):
        self._world = world
        self._syncs_records = world.settings.get("ottla.flush.policy") != "os"
        self._high_watermarks = {}
        """Of the internal logs of the running process."""
        self._internal = {}
        """By partition name, the offsets that an internal log has reported as durable."""
        self._segments = {}
        """By path, the valid bytes when a segment was last parsed, and their offsets."""
        self._journals = {}

    # ---- acknowledgements

    def check_records(self, partition, offsets):
        if self._is_checked(partition.topic):
            self._check_log(str(partition), offsets, partition.topic, "acknowledged")

    def check_commit(self, metadata):
        if self._syncs_records and metadata.encode() not in self._bytes_of(OFFSETS_TOPIC):
            self._fail(f"the offset commit {metadata} was acknowledged")

    def check_topic(self, topic):
        data = self._bytes_of(METADATA_TOPIC)
        if topic.is_deleted == (topic.topic_id in data and REMOVE_TOPIC_RECORD + topic.topic_id not in data):
            self._fail(f"the {'deletion' if topic.is_deleted else 'creation'} of {topic.name} was acknowledged")

    def check_trim(self, partition):
        if partition.deleted_to and not (partition.topic.is_jafka or partition.topic.is_tampered_with):
            files = self._world.machine.disk.durable_files("/log-start-offset-checkpoint")
            row = re.compile(rf"^{re.escape(partition.topic.name)} {partition.index} (\d+)$", re.MULTILINE)
            texts = [bytes(data).decode() for path, data in files.items() if not path.endswith(".tmp")]
            if max((int(offset) for text in texts for offset in row.findall(text)), default=0) < partition.deleted_to:
                self._fail(f"the trim of {partition} before {partition.deleted_to} was acknowledged")

    def progress_of(self, topic_name):
        """Return a value for `check_progress`."""
        names = {path.split("/")[2] for path in self._world.machine.disk.durable_files(f"/{topic_name}-")}
        return {name: max(self._read_log(name)[0], default=-1) for name in names} if self._syncs_records else None

    def check_progress(self, topic_name, before, change):
        """An acknowledged change must have added something to its coordinator's topic."""
        if before is not None and self.progress_of(topic_name) == before:
            self._fail(f"{change} was acknowledged")

    def check_high_watermarks(self):
        """Before each response. Coordinators respond when their log's high watermark has passed their records."""
        for partition, log in self._world.machine.logs.loader.opened.items():
            known = self._high_watermarks.get(log)
            if known != log.high_watermark:
                self._high_watermarks[log] = log.high_watermark
                is_synced = self._syncs_records or partition.topic == METADATA_TOPIC
                if known is not None and is_synced and partition.topic.startswith("__"):
                    offsets = range(known, log.high_watermark)
                    self._internal.setdefault(str(partition), set()).update(offsets)
                    self._check_log(str(partition), offsets, None, "below the high watermark")

    def check_everything(self):
        """Whenever the journal gives up entries."""
        for partition in self._world.model.partitions():
            if self._is_checked(partition.topic):
                offsets = [offset for offset, write in partition.by_offset.items() if write.is_acknowledged]
                self._check_log(str(partition), offsets, partition.topic, "released from the journal")
        for name, offsets in self._internal.items():
            offsets.difference_update(self._check_log(name, offsets, None, "released from the journal"))

    # ---- the durable state

    def _is_checked(self, topic):
        return self._syncs_records and not (topic.is_deleted or topic.is_jafka or topic.is_tampered_with)

    def _fail(self, what):
        self._world.loop.fail(Violation("not durable", f"{what}, but a power cut would undo it"))

    def _check_log(self, name, offsets, topic, state):
        """Returns the offsets that retention or compaction has removed."""
        if not offsets:
            return set()
        durable, first_offset = self._read_log(name, topic)
        missing = set(offsets) - durable
        lost = {offset for offset in missing if offset >= first_offset}
        if lost and (topic is None or topic.is_compacted):
            files = self._world.machine.disk.contents()
            paths = [path for path in files if f"/{name}/" in path and SEGMENT.fullmatch(path)]
            lost &= set().union(*(_parse(bytes(files[path]))[1] for path in paths))
        if lost:
            self._fail(f"offset {min(lost)} of {name} was {state}")
        return missing

    def _read_log(self, name, topic=None):
        """Return the offsets that recovery would find, and the first one. A moved log's old copy lags behind."""
        offsets, first_offsets = set(), {}
        for base_offset, path, data in self._segments_of(name, topic):
            directory = path.rpartition("/")[0]
            first_offsets[directory] = min(base_offset, first_offsets.get(directory, base_offset))
            valid, known = self._segments.get(path, (b"", set()))
            if not data.startswith(valid):
                valid, known = b"", set()
            size_bytes, added = _parse(data[len(valid) :])
            self._segments[path] = data[: len(valid) + size_bytes], known | added
            offsets |= self._segments[path][1]
        return offsets, max(first_offsets.values(), default=0)

    def _segments_of(self, name, topic=None):
        """Yield base offset, path and content after a replay. A moving log has two directories."""
        files = self._world.machine.disk.durable_files(f"/{name}")
        for path in files:
            match = SEGMENT.fullmatch(path)
            if match is None or not re.fullmatch(rf"{re.escape(name)}(\.\w+-(future|delete))?", path.split("/")[2]):
                continue
            data, identity = files[path], files.get(f"{match[1]}/partition.metadata", b"")
            if topic is not None and format_uuid(topic.topic_id).encode() not in identity:
                continue
            for topic_id, position, entry in self._entries(path.split("/")[1]).get((name, int(match[2])), ()):
                if topic_id in identity and position <= len(data):
                    data = data[:position] + entry + data[position + len(entry) :]
            yield int(match[2]), path, data

    def _bytes_of(self, topic_name):
        files = self._world.machine.disk.durable_files(f"/{topic_name}-")
        names = {path.split("/")[2] for path in files}
        snapshots = [data for path, data in files.items() if path.endswith(".checkpoint")]
        return b"".join([*snapshots, *(data for name in names for _, _, data in self._segments_of(name))])

    def _entries(self, directory):
        """Return a journal's live entries by segment. A release or a removal may reach the disk before its sync."""
        inode = self._world.machine.disk.settled_inode(f"/{directory}/{JOURNAL}")
        if inode is None:
            return {}
        header = read_header(_as_file(inode.data))
        parsed_data, parsed_header, entries = self._journals.get(directory, (None, None, None))
        if parsed_data is not inode.durable or parsed_header != header:
            entries = {}
            for frame in read_frames(_as_file(inode.durable), header):
                for key, base_offset, position, _, data in decode_entries(frame.entries):
                    partition, topic_id = decode_key(key)
                    entry = format_uuid(topic_id).encode(), position, data
                    entries.setdefault((str(partition), base_offset), []).append(entry)
            self._journals[directory] = inode.durable, header, entries
        return entries


def _as_file(data):
    return SimpleNamespace(size=lambda: len(data), pread=lambda size, position: bytes(data[position : position + size]))


def _parse(data):
    """Return the size and the offsets of the valid batches at the start of `data`."""
    position, offsets = 0, set()
    while position + HEADER_BYTES <= len(data):
        batch = data[position : position + 12 + int.from_bytes(data[position + 8 : position + 12])]
        if len(batch) < HEADER_BYTES or crc32c(batch[21:]) != int.from_bytes(batch[17:21]):
            break
        base_offset = int.from_bytes(batch[:8])
        offsets.update(range(base_offset, base_offset + int.from_bytes(batch[23:27]) + 1))
        position += len(batch)
    return position, offsets
