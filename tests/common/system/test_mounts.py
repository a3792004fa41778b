"""Reading Linux's table of mounts."""

import os
import sys

import pytest

from ottla.common.system.mounts import Mount, read_mounts


@pytest.mark.skipif(sys.platform == "win32", reason="its file names are not bytes")
@pytest.mark.parametrize(
    ("written", "name"),
    [(b"a\r", b"a\r"), (b"a\x0c\xff", b"a\x0c\xff"), (rb"a\040-\040b\012", b"a - b\n"), (rb"a\134040", rb"a\040")],
)
def test_a_mounts_name_may_have_any_byte(tmp_path, written, name):
    (table := tmp_path / "mountinfo").write_bytes(
        b"36 35 98:0 /%s /%s rw shared:1 - tmpfs  rw,a\n" % (written, written)
    )
    path = os.fsdecode(b"/" + name)
    assert read_mounts(str(table)) == [Mount(path, path, "tmpfs", ["rw", "a"])]
