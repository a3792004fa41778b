"""The program that `protoc.py` starts. It runs protoc once for each line of its input, and imports nothing of Ottla."""

import contextlib
import json
import os
import resource
import signal
import sys
from importlib import import_module


def main(library_path: str, max_cpu_seconds: float, max_memory_bytes: int) -> None:
    """Read a directory and arguments from each line, and follow protoc's messages with its exit status."""
    sys.path.append(library_path)
    compiler = import_module("grpc_tools._protoc_compiler")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(ValueError, OSError):  # macOS refuses this limit
        resource.setrlimit(resource.RLIMIT_DATA, (max_memory_bytes, max_memory_bytes))
    print("ready", flush=True)
    for line in sys.stdin:
        directory, arguments = json.loads(line)
        os.chdir(directory)
        signal.setitimer(signal.ITIMER_PROF, max_cpu_seconds)  # SIGPROF has no handler, so it ends the process
        status = compiler.run_main([argument.encode() for argument in arguments])
        signal.setitimer(signal.ITIMER_PROF, 0)
        # protoc never sees the random name, so no schema can make it print this line.
        print(f"\n{os.path.basename(directory)} {status}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), int(sys.argv[3]))
