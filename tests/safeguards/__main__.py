"""Check that each entry of the catalogue still fits the source and the tests. `make lint` runs this."""

import sys

from tests.safeguards.catalogue import read_catalogue, why_outdated

if __name__ == "__main__":
    problems = [f"{one.place}: {reason}" for one in read_catalogue() if (reason := why_outdated(one))]
    for problem in problems:
        print(problem, file=sys.stderr)
    sys.exit(1 if problems else 0)
