"""A mirror after a power cut."""

from ottla.common.config.mirror_mark import MirrorMark
from tests.server.storage.disks import SimulatedPartition


def test_the_offsets_of_torn_copies_can_be_copied_again():
    log = SimulatedPartition(ottla_mirror=MirrorMark("source", "topic").format())
    for value in (b"kept", b"torn", b"beyond the hole"):
        log.append(value)
    path, position, size_bytes = log.locate(1)
    data = log.disk.read(path)
    log.cut_power()
    log.disk.write(path, data[:position] + bytes(size_bytes) + data[position + size_bytes :])
    log.start()
    assert log.append(b"torn") == 1
