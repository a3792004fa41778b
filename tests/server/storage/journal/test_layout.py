"""Version 1 of the journal, which every later release must replay."""

from ottla.server.storage.journal.layout import decode_entries, decode_key, read_frames, read_header
from ottla.testing.clock import ManualClock
from ottla.testing.memory import MemoryFileSystem

HEADER = "c97adddd4f54544c414a4e4c00014a4a4a4a4a4a4a4a4a4a4a4a4a4a4a4a000000070000000000000002"
FRAME = (
    "4a4a4a4a4a4a4a4a4a4a4a4a4a4a4a4aefad65df000000000000000200000038"
    "000000000000000a00000000000000c8000000000000000c001500000005"
    "5454545454545454545454545454545400000003746261746368"
)


def test_version_1_is_readable():
    file = MemoryFileSystem(ManualClock(0)).open("/journal", create=True)
    for block in (HEADER, HEADER, FRAME, ""):
        file.append(bytes.fromhex(block).ljust(4096, b"\0"))
    header = read_header(file)
    assert header == (b"J" * 16, 7, 2)
    (frame,) = read_frames(file, header)
    ((key, *fields),) = decode_entries(frame.entries)
    assert (decode_key(key), fields) == ((("t", 3), b"T" * 16), [10, 200, 12, b"batch"])
    assert read_frames(file, header._replace(first_live=3)) == []
