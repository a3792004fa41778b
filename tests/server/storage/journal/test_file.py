"""The creation of a journal file."""

from contextlib import closing

from ottla.server.storage.journal.file import JournalFile
from tests.server.storage.disks import FaultyDisk


def test_a_large_journal_is_synced_in_small_pieces(tmp_path):
    disk = FaultyDisk()
    with closing(JournalFile(disk, str(tmp_path), 7 * 1024 * 1024, 0)):
        assert len(disk.paths("sync")) == 4
