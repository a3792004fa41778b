"""Print a table of the degradation sweep. Set OTTLA to the program of another release to compare with that."""

import argparse
import tempfile
from contextlib import nullcontext
from pathlib import Path

from tests.server.cluster.degraded.points import POINTS
from tests.server.cluster.degraded.runs import Outcome, run_point
from tests.server.cluster.services import Postgres, isolated_seaweedfs

parser = argparse.ArgumentParser(prog="python -m tests.server.cluster.degraded", description=__doc__)
parser.add_argument("points", nargs="*", metavar="POINT", help="names from points.py (default: all)")
names = parser.parse_args().points or list(POINTS)
if unknown := [name for name in names if name not in POINTS]:
    parser.error(f"unknown point {unknown[0]}; choose from {', '.join(POINTS)}")

folder = Path(tempfile.mkdtemp(prefix="ottla-degraded-"))
print(f"The logs are in {folder}.\n\n| point | {' | '.join(Outcome._fields)} |\n|---|{'--:|' * len(Outcome._fields)}")
needs_bucket = any(POINTS[name].store == "s3" for name in names)
with Postgres() as postgres, isolated_seaweedfs() if needs_bucket else nullcontext() as seaweedfs:
    for name in names:
        outcome = run_point(folder / name, postgres, seaweedfs, POINTS[name])
        print(f"| {name} | {' | '.join(map(str, outcome))} |", flush=True)
