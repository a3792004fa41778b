"""The CPU time of short commands, which is nearly all their start, beside an interpreter that only imports asyncio.

Needs an installed Ottla. The target holds for both builds.
"""

import argparse
import os
import resource
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from benchmarks.report import Sheet, publish
from ottla.testing import EmbeddedBroker

TARGET: Final = 2.0
"""For a job's time divided by the baseline's."""
RUNS_PER_ROUND: Final = 5

_OTTLA: Final = str(Path(sys.executable).with_name("ottla"))
_SEND_ONE_RECORD: Final = """
import os
from ottla.client import sync
with sync.Producer(os.environ["OTTLA_BOOTSTRAP"]) as producer:
    producer.send("orders", b"x")
"""
BASELINE: Final = (sys.executable, "-c", "import asyncio")
JOBS: Final = {
    "`topics list`": (_OTTLA, "topics", "list"),
    "`groups describe`": (_OTTLA, "groups", "describe", "billing"),
    "`produce` of one record": (_OTTLA, "produce", "orders"),
    "`consume` of one record": (_OTTLA, "consume", "orders", "--count", "1"),
    "A script that sends one record": (sys.executable, "-c", _SEND_ONE_RECORD),
}


def cpu_ms(command: Sequence[str], environment: Mapping[str, str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, input=b"x\n", capture_output=True, env=environment, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def lowest_times(commands: Sequence[Sequence[str]], environment: Mapping[str, str]) -> list[float]:
    """Return the lowest time of each command. They take turns, so that a busy moment affects them alike."""
    runs = [[cpu_ms(command, environment) for command in commands] for _ in range(RUNS_PER_ROUND)]
    return [min(times) for times in zip(*runs, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    arguments = parser.parse_args()
    sheet = Sheet("CPU ms")
    with EmbeddedBroker() as broker:
        environment = os.environ | {"OTTLA_BOOTSTRAP": broker.address}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # users have bytecode
        broker.produce("orders", "x")
        cpu_ms((_OTTLA, "consume", "orders", "--count", "1", "--group", "billing"), environment)  # creates the group
        for _ in range(arguments.rounds):
            baseline, *times = lowest_times([BASELINE, *JOBS.values()], environment)
            for job, time in zip(JOBS, times, strict=True):
                cells = {"Ottla": time, "`import asyncio`": baseline, "Ratio": time / baseline, "Target": TARGET}
                for column, value in cells.items():
                    sheet.put(column, job, value)
    publish(sheet.format(), arguments.write, "starts", arguments.rounds)


if __name__ == "__main__":
    main()
