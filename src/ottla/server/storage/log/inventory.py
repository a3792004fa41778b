"""The *inventory*: a file in a partition's directory that says which segments the log must have.

The segments alone cannot show a loss. If the oldest one is gone, retention may have deleted it, and if offsets are
missing between two others, compaction may have removed them. So the broker lists each inactive segment with its size,
and a file that is missing or shorter than listed is a loss.

A wrong accusation would stop the consumers of a healthy log, whereas an unlisted segment only goes unchecked. So the
inventory may say too little at any time, but never too much. Three rules ensure that:

1. A segment is listed only after it has been synced.
2. A segment is durably taken off the list before retention deletes it, or compaction replaces it. If the file cannot be
   written, as on a full disk, it is removed instead.
3. Kafka and earlier releases ignore the file, and delete segments without updating it. So an inventory counts only if
   none of them has run since it was written; `../inventory_stamp.py` decides that.

Here is the file of a log whose segment 100 has been lost, and which has a corrupt batch at byte 4096 of segment 0:

    version 1
    end 230
    segment 0 100 1048000
    segment 100 200 1047000
    lost 100 200
    damaged 0 4096 4 6
    checksum 3f0b1c2a
"""

import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Final, NamedTuple

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import INVENTORY, LOG_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.segment import format_offset, walk_batches

UNKNOWN_SIZE: Final = -1
_VERSION_LINE: Final = "version 1"


class ListedSegment(NamedTuple):
    """An inactive segment. `next_offset` is the base offset of the segment after it."""

    base_offset: int
    next_offset: int
    size_bytes: int


class Loss(NamedTuple):
    """The offsets from `start` up to `stop` are missing."""

    start: int
    stop: int


class Damage(NamedTuple):
    """Invalid bytes that begin at `position` of a segment, and held the offsets from `start` up to `stop`."""

    base_offset: int
    position: int
    start: int
    stop: int


class Inventory(NamedTuple):
    end_offset: int = 0
    """The log has had synced records up to here."""
    segments: tuple[ListedSegment, ...] = ()
    losses: tuple[Loss, ...] = ()
    """What the last start has found missing. If that is back, the derived files must be rebuilt."""
    damage: tuple[Damage, ...] = ()
    """What the scrubber has found. It takes days to get there again after a restart."""

    def encode(self) -> str:
        rows = {"segment": self.segments, "lost": self.losses, "damaged": self.damage}
        lines = [_VERSION_LINE, f"end {self.end_offset}"]
        lines += [" ".join([word, *map(str, row)]) for word, listed in rows.items() for row in listed]
        return _with_checksum("".join(f"{line}\n" for line in lines))


def _with_checksum(text: str) -> str:
    return f"{text}checksum {zlib.crc32(text.encode()):08x}\n"


def read_inventory(filesystem: FileSystem, directory: str) -> Inventory | None:
    """Return None if the file is missing, corrupt or of a later version. Raises `OSError`."""
    try:
        text = filesystem.read(f"{directory}/{INVENTORY}").decode("ascii", "replace")
    except FileNotFoundError:
        return None
    content = text.rpartition("checksum ")[0]
    if text != _with_checksum(content) or not content.startswith(f"{_VERSION_LINE}\n"):
        return None
    rows: dict[str, list[list[int]]] = {"end": [], "segment": [], "lost": [], "damaged": []}
    for word, *numbers in map(str.split, content.splitlines()[1:]):
        rows[word].append(list(map(int, numbers)))
    return Inventory(
        end_offset=rows["end"][0][0],
        segments=tuple(map(ListedSegment._make, rows["segment"])),
        losses=tuple(map(Loss._make, rows["lost"])),
        damage=tuple(map(Damage._make, rows["damaged"])),
    )


def has_known_loss(filesystem: FileSystem, directory: str) -> bool:
    """True if the file lists a loss. Startup asks for every log, so it is not parsed. Raises `OSError`."""
    with suppress(FileNotFoundError):
        return b"\nlost " in filesystem.read(f"{directory}/{INVENTORY}")
    return False


def write_inventory(filesystem: FileSystem, directory: str, inventory: Inventory) -> None:
    """Durably replace the file. Raises `OSError`."""
    filesystem.replace(f"{directory}/{INVENTORY}", inventory.encode().encode())


def remove_inventory(filesystem: FileSystem, directory: str) -> None:
    """Durably remove the file, so that the log is taken as it is. Raises `OSError`."""
    filesystem.remove(f"{directory}/{INVENTORY}")
    filesystem.sync_directory(directory)


def segment_path(directory: str, base_offset: int) -> str:
    return f"{directory}/{format_offset(base_offset)}{LOG_SUFFIX}"


def measure_segments(filesystem: FileSystem, directory: str) -> dict[int, int]:
    """Return the size of each segment by its base offset, in ascending order. Raises `OSError`."""
    bases = file_offsets(filesystem.list(directory), LOG_SUFFIX)
    return {base_offset: filesystem.size(segment_path(directory, base_offset)) for base_offset in bases}


def find_losses(
    filesystem: FileSystem, directory: str, inventory: Inventory, sizes: Mapping[int, int], log_start_offset: int
) -> Iterator[Loss]:
    """Yield the listed offsets that no segment has, unless they are trimmed. Raises `OSError`.

    `sizes` is as from `measure_segments`. A segment that has its listed size is not read. Another size is no loss by
    itself, because a repair rewrites segments, and an operator may replace one with several from a backup.
    """
    bases = list(sizes)
    for listed in inventory.segments:
        if sizes.get(listed.base_offset) == listed.size_bytes:
            continue
        expected = max(listed.base_offset, log_start_offset)
        first, stop = max(bisect_right(bases, expected) - 1, 0), bisect_left(bases, listed.next_offset)
        for base_offset in bases[first:stop]:
            if expected < base_offset:
                yield Loss(expected, base_offset)
            expected = max(expected, _end_of_batches(filesystem, directory, base_offset))
        if expected < listed.next_offset:
            yield Loss(expected, listed.next_offset)


def _end_of_batches(filesystem: FileSystem, directory: str, base_offset: int) -> int:
    """Return the offset after a segment's complete batches, going by their headers alone."""
    end_offset = base_offset
    with closing(filesystem.open(segment_path(directory, base_offset))) as file, suppress(KafkaStorageError):
        for span in walk_batches(file, 0, file.size()):
            end_offset = span.last_offset + 1
    return end_offset


def path_of_loss(directory: str, inventory: Inventory, loss: Loss) -> str:
    """Return the path of the segment that should have the lost offsets."""
    bases = [listed.base_offset for listed in inventory.segments if listed.base_offset <= loss.start]
    return segment_path(directory, bases[-1])
