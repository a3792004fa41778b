"""The program that `protoc.py` starts. It runs protoc once for each line of its input."""

import contextlib
import faulthandler
import json
import os
import signal
import sys
from collections.abc import Iterator
from importlib import import_module

WALL_TIME_FACTOR = 3
"""Windows has no timer for CPU time, so there a compilation may take this much longer by the clock."""


@contextlib.contextmanager
def exiting_after(cpu_seconds: float) -> Iterator[None]:
    """End the process if the block takes too long, even while protoc holds the GIL."""
    if sys.platform == "win32":
        faulthandler.dump_traceback_later(cpu_seconds * WALL_TIME_FACTOR, exit=True)
        yield
        faulthandler.cancel_dump_traceback_later()
    else:
        signal.setitimer(signal.ITIMER_PROF, cpu_seconds)  # SIGPROF has no handler
        yield
        signal.setitimer(signal.ITIMER_PROF, 0)


def main(library_path: str, max_cpu_seconds: str, max_memory_bytes: str) -> None:
    """Read a directory and arguments from each line, and follow protoc's messages with its exit status."""
    sys.path.append(library_path)
    compiler = import_module("grpc_tools._protoc_compiler")
    if sys.platform != "win32":
        import resource

        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        with contextlib.suppress(ValueError, OSError):  # macOS refuses this limit
            resource.setrlimit(resource.RLIMIT_DATA, (int(max_memory_bytes), int(max_memory_bytes)))
    print("ready", flush=True)
    for line in sys.stdin:
        directory, arguments = json.loads(line)
        os.chdir(directory)
        with exiting_after(float(max_cpu_seconds)):
            status = compiler.run_main([argument.encode() for argument in arguments])
        os.chdir(os.pardir)  # Windows cannot delete a working directory
        # protoc never sees the random name, so no schema can make it print this line.
        print(f"\n{os.path.basename(directory)} {status}", flush=True)
