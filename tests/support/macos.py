"""A pytest plugin that gives the test process the system calls of macOS: `pytest -p tests.support.macos`."""

import fcntl
import importlib
import os
import socket
import struct
import sys
from unittest.mock import patch

F_FULLFSYNC = 51
F_OFD_SETLK = fcntl.F_OFD_SETLK
LINUX_ONLY = {
    os: (
        "fdatasync",
        "memfd_create",
        "MFD_CLOEXEC",
        "RWF_NOWAIT",
        "posix_fallocate",
        "posix_fadvise",
        "eventfd",
        "sendfile",
        "splice",
        "copy_file_range",
        "sched_getaffinity",
    ),
    fcntl: ("F_OFD_SETLK", "ioctl"),
    socket: ("TCP_CORK", "TCP_QUICKACK", "TCP_KEEPIDLE", "MSG_MORE"),
}
_fcntl, _flock = fcntl.fcntl, fcntl.flock


def _fcntl_with_full_sync(descriptor, command, *arguments):
    return os.fsync(descriptor) if command == F_FULLFSYNC else _fcntl(descriptor, command, *arguments)


def _bsd_flock(descriptor, operation):
    """On macOS, unlike on Linux, `flock` conflicts with `fcntl` locks."""
    if os.path.isdir(descriptor):  # which cannot be opened for writing, as the imitation needs
        _flock(descriptor, operation)
        return
    kind = fcntl.F_RDLCK if operation & fcntl.LOCK_SH else fcntl.F_WRLCK
    _fcntl(descriptor, F_OFD_SETLK, struct.pack("@hhqqi0q", kind, os.SEEK_SET, 0, 0, 0))


assert "ottla.common.system.system" not in sys.modules, "the plugin must be loaded first"
patch("shutil._USE_CP_SENDFILE", False).start()
patch("shutil._USE_CP_COPY_FILE_RANGE", False, create=True).start()
for module, names in LINUX_ONLY.items():
    for name in names:
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # as Python 3.13 defines it where sched_getaffinity is missing
fcntl.F_FULLFSYNC = F_FULLFSYNC
fcntl.fcntl = _fcntl_with_full_sync
fcntl.flock = _bsd_flock
with patch("sys.platform", "darwin"):
    importlib.import_module("ottla.common.system.system")
