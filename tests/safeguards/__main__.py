"""Check that each entry of the catalogue still fits the source and the tests. `make lint` runs this."""

import argparse
import sys
from tempfile import TemporaryDirectory

from tests.safeguards.catalogue import SEEDS, read_catalogue, why_outdated
from tests.safeguards.runner import SourceCopy


def check(catalogue):
    problems = [f"{one.place}: {reason}" for one in catalogue if (reason := why_outdated(one))]
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


def search(safeguard):
    """Try the seeds in turn, until one reports that the fault breaks any of the simulation's rules."""
    with TemporaryDirectory() as directory:
        copy = SourceCopy(directory)
        for seed in SEEDS:
            if copy.why_missed(safeguard._replace(seed=seed, failure="")) is None:
                print(f"{safeguard.place}: write `seed = {seed}`, with the rule above as its `failure`")
                return 0
    print(f"{safeguard.place}: no seed catches the fault; write a test for it", file=sys.stderr)
    return 1


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.safeguards", description=__doc__)
    parser.add_argument("--search", metavar="TEXT", help="instead, find a seed for the entry whose name contains TEXT")
    text = parser.parse_args().search
    catalogue = read_catalogue()
    if text is None:
        return check(catalogue)
    matches = [one for one in catalogue if one.simulation and text in str(one)]
    if len(matches) != 1:
        parser.error(f"{len(matches)} entries with a seed contain {text!r} (expected one)")
    return search(matches[0])


if __name__ == "__main__":
    sys.exit(main())
