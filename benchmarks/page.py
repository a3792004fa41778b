"""Measure every figure of docs/performance.md and benchmarks/README.md. This is `make bench`.

    python -m benchmarks.page [SECTION ...]

A run of all sections also rewrites the pages' commit and machine. A section that fails does not stop the others, and
the exit code is then 1. The pages describe the sizes that are chosen here.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks import bench
from benchmarks.report import PAGES, ROOT, progress, write_origin

COMMANDS: Final = {
    "sustained": "sustained",
    "view": "view",
    "handlers": "handlers --rounds 1",
    "stages": "stages",
    "queues": "queues",
    "tables": "tables --records 100000",
    "commands": "commands",
    "starts": "starts",
    "groups": "groups --seconds 15",
    "transactions": "transactions --seconds 0.5",
    "share": "share",
    "mirror": "mirror --seconds 10",
    "compaction": "compaction",
    "tls": "tls --megabytes 200",
    "console": "console",
    "registry": "registry",
    "encoding": "encoding",
    "models": "models",
    "required-groups": "required_groups",
    "testing": "testing --tests 200",
    "image": "image",
    "cluster-s3": "cluster.defaults --rounds 1",
    "cluster-database": "cluster.defaults --store database --rounds 1",
    "cluster-latency": "cluster.latency",
    "cluster-scale": "cluster.scale",
    "cluster-replay": "cluster.replay",
    "cluster": "cluster --without-kafka",
    "cluster-age": "cluster.age --days 30",
    "database-cost": "cluster.database_cost --megabytes 200 16 1000",
    "cluster-cap": "cluster.cap --cap-mb 100",
    "aged": "aged --scales 1,10",
    "aged-kafka": "aged --systems kafka",
}
"""The module and arguments of each section, apart from those of `benchmarks.bench`."""
PRINTED: Final = ("required-groups", "cluster-cap")
"""These sections only print their figures, because the page quotes them in its own words."""
SECTIONS: Final = (*bench.SECTIONS, *COMMANDS)


def select(sections: Sequence[str]) -> dict[str, str]:
    """Return the commands by name. The sections of `benchmarks.bench` run in one process, to share a warm Kafka."""
    shared = " ".join(name for name in bench.SECTIONS if name in sections)
    others = {name: command for name, command in COMMANDS.items() if name in sections}
    return {shared: f"bench {shared}", **others} if shared else others


def run(commands: Mapping[str, str]) -> bool:
    """Run each command, list their durations, and return whether all succeeded."""
    results = []
    for name, command in commands.items():
        progress(f"python -m benchmarks.{command}")
        began, words = time.monotonic(), f"benchmarks.{command}".split()
        options = [] if name in PRINTED else ["--write"]
        code = subprocess.call([sys.executable, "-m", *words, *options], cwd=ROOT)
        line = f"{time.monotonic() - began:5.0f} s  {'FAILED' if code else 'done':6}  {name}"
        results.append((code, line))
        progress(line)
    progress("\n".join(["", *(line for _, line in results)]))
    return not any(code for code, _ in results)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"{', '.join(SECTIONS)} (default: all)")
    sections = parser.parse_args().sections
    if unknown := {*sections} - {*SECTIONS}:
        parser.error(f"unknown section: {', '.join(sorted(unknown))}")
    if not sections:
        for page in PAGES:
            write_origin(page)
    sys.exit(0 if run(select(sections or SECTIONS)) else 1)


if __name__ == "__main__":
    main()
