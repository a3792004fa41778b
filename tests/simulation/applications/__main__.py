"""Run seeds of the client's simulation: `python -m tests.simulation.applications --help`."""

import logging
import sys

from tests.simulation import faults
from tests.simulation.applications import cluster, network
from tests.simulation.applications.scenario import Scenario
from tests.simulation.runner import main

if __name__ == "__main__":
    logging.getLogger("ottla").addHandler(logging.NullHandler())  # killed producers warn when they are collected
    kinds = [*faults.KINDS, *network.KINDS, *cluster.KINDS]
    sys.exit(main(__package__, "Simulate applications of Ottla's client.", Scenario, kinds))
