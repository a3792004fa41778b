"""`python -m tests.server.cluster.hosts.skewed FILE ARGUMENT...` runs `ottla` with a wall clock that the file can move.

The file's first eight bytes are the offset in seconds. Namespaces cannot move the wall clock, and libfaketime breaks
`time.sleep`.
"""

import mmap
import runpy
import sys
import time
from pathlib import Path

with Path(sys.argv.pop(1)).open("rb") as file:
    offset = memoryview(mmap.mmap(file.fileno(), 8, access=mmap.ACCESS_READ)).cast("q")
real_ns = time.time_ns
time.time_ns = lambda: real_ns() + offset[0] * 10**9
time.time = lambda: time.time_ns() / 1e9
runpy.run_module("ottla.cli.main", run_name="__main__", alter_sys=True)
