"""A program that ends its parent, a pytest process, and all that it has started, if a test does not end in time.

Each line of its input gives the seconds from now and the name of the test. Zero seconds stop the timer.
"""

import os
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path


def descendants(process_id):
    """Only Linux lists them. Servers have process groups of their own, so one signal would not reach them."""
    children = []
    for thread in Path(f"/proc/{process_id}/task").glob("*"):
        with suppress(OSError):
            children += map(int, (thread / "children").read_text().split())
    return children + [other for child in children for other in descendants(child)]


def end(parent, test):
    if os.getppid() != parent:
        return
    print(f"\nTimeout: {test} did not react to its time limit, so its process is ended", file=sys.stderr, flush=True)
    for process_id in set(descendants(parent)) - {os.getpid()}:
        with suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)
    os.kill(parent, signal.SIGABRT)  # pytest's fault handler prints the stacks
    time.sleep(2)  # for that output; a process that ignores the signal is then killed
    if os.getppid() == parent:
        os.kill(parent, signal.SIGKILL)


if __name__ == "__main__":
    parent, test = os.getppid(), ""
    signal.signal(signal.SIGALRM, lambda *_: end(parent, test))
    for line in sys.stdin:
        seconds, test = line.strip().split(" ", 1)
        signal.setitimer(signal.ITIMER_REAL, float(seconds))
