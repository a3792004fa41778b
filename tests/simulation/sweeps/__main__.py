"""Crash at every file operation of a script, and again in each recovery: `python -m tests.simulation.sweeps`."""

import argparse
import sys
import time

from tests.simulation.runner import fix_hash_seed, ignore_dead_processes
from tests.simulation.sweeps.backups import sweep_backups
from tests.simulation.sweeps.scripts import SCRIPTS, sweep


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.sweeps", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: all of {', '.join(SCRIPTS)}")
    parser.add_argument("--step", type=int, default=1, help="crash only every Nth recovery, at every Nth point")
    parser.add_argument("--first", default="", metavar="REGEX", help="select first crashes by their description")
    parser.add_argument("--backups", action="store_true", help="back up and restore at every Nth point instead")
    options = parser.parse_args()
    ignore_dead_processes()
    for name in options.names or SCRIPTS:
        started = time.process_time()
        if options.backups:
            done = "{} online and {} offline backups".format(*sweep_backups(name, options.step))
        else:
            done = "{} first and {} second crashes".format(*sweep(name, options.step, options.first))
        print(f"{name}: {done} in {time.process_time() - started:.1f} CPU seconds")


if __name__ == "__main__":
    fix_hash_seed()
    sys.exit(main())
