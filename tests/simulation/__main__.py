"""Run seeds of the broker's simulation: `python -m tests.simulation --help`."""

import sys

from tests.simulation.faults import KINDS
from tests.simulation.runner import main
from tests.simulation.scenario import DRILLS, Scenario

if __name__ == "__main__":
    optional = [*KINDS, "hung_disk", "out_of_space", *(drill.__name__ for drill in DRILLS)]
    sys.exit(main(__package__, "Simulate a broker under faults.", Scenario, optional))
