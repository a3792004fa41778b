"""The files that `ottla backup create` shares with a broker of another user."""

import os
import stat

import pytest

from ottla.server.storage.backup.files import LocalBackupFiles


@pytest.mark.parametrize(("data", "mode"), [(b"{}", 0o644), (b"", 0o666)], ids=["request", "lock"])
def test_another_user_can_read_a_request_and_write_a_lock_whatever_the_umask(tmp_path, data, mode):
    path = tmp_path / "shared"
    umask = os.umask(0o077)
    try:
        LocalBackupFiles().create_public(str(path), data)
    finally:
        os.umask(umask)

    assert (stat.S_IMODE(path.stat().st_mode), path.read_bytes()) == (mode, data)
