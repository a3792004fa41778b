"""Run seeds of the client's simulation: `python -m tests.simulation.applications --help`."""

import sys

from tests.simulation import faults
from tests.simulation.applications import cluster, network
from tests.simulation.applications.scenario import Scenario
from tests.simulation.runner import main

if __name__ == "__main__":
    kinds = [*faults.KINDS, *network.KINDS, *cluster.KINDS]
    sys.exit(main(__package__, "Simulate applications of Ottla's client.", Scenario, kinds))
