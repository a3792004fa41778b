"""Run a cluster on separate test hosts under faults. Needs root; see docs/design/tests.md."""

import argparse
import re
import signal
import tempfile
from itertools import cycle
from pathlib import Path

from tests.server.cluster.hosts.faults import FAULTS
from tests.server.cluster.hosts.network import BROKERS
from tests.server.cluster.hosts.runs import checked_run, say
from tests.server.cluster.hosts.workload import PRODUCERS

PAGE = Path(__file__).parents[4] / "benchmarks/README.md"

parser = argparse.ArgumentParser(prog="python -m tests.server.cluster.hosts", description=__doc__)
parser.add_argument("--minutes", type=float, default=60, help="for how long to draw faults (default: 60)")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--store", choices=("database", "s3"), default="database")
parser.add_argument(
    "--table",
    nargs="*",
    choices=FAULTS,
    metavar="FAULT",
    help="measure these faults, or all, one at a time. All faults need --store s3, and rewrite the published table",
)
arguments = parser.parse_args()

signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the namespaces are removed
folder = Path(tempfile.mkdtemp(prefix="ottla-hosts-"))
say(f"the logs are in {folder}")
with checked_run(folder, arguments.store) as run:
    if arguments.table is None:
        run.draw_faults(arguments.seed, arguments.minutes)
    else:
        rows = [f"| Fault | Not ready | {' | '.join(PRODUCERS.values())} |", f"|---|{'--:|' * (1 + len(PRODUCERS))}"]
        for name, host in zip(arguments.table or run.faults, cycle(BROKERS)):
            rows.append(run.measure(name, host))
            say(rows[-1])
        print(*rows, sep="\n")
say("passed")
if arguments.table == [] and run.faults == [*FAULTS]:
    table = "".join(f"{row}\n" for row in rows)
    text, count = re.subn(r"(?m)^\| Fault \| Not ready .*\n(\|.*\n)+", table, PAGE.read_text())
    if count != 1:
        raise SystemExit(f"{PAGE} has {count} tables that begin with '| Fault | Not ready', instead of one")
    PAGE.write_text(text)
