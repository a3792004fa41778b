"""A backup in any version of the format restores to what its broker served."""

import json

import pytest

from ottla.server.storage.backup.manifest import VERSION
from tests.released.backup import BACKUPS, serve, stored_contents
from tests.released.snapshot import ottla, unpack, without_new_fields

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version", range(1, VERSION + 1))
def test_a_recorded_backup_is_restored_whole(version, tmp_path):
    (backup := tmp_path / "backup").mkdir()
    unpack(BACKUPS / f"{version}.tar.gz", backup)
    directories = f"{tmp_path}/a,{tmp_path}/b"
    ottla("backup", "restore", backup, "--data", directories)
    recorded = json.loads((BACKUPS / f"{version}.json").read_text())
    with serve(directories) as broker:
        assert without_new_fields(stored_contents(broker, recorded), recorded) == recorded
