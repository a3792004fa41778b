"""Plant one fault, and run seeds or its sweep until it is caught: `python -m tests.simulation.planted NAME`."""

import argparse
import io
import os
import subprocess
import sys
from contextlib import redirect_stdout
from importlib.machinery import SourceFileLoader

from tests.simulation.applications.planted import PLANTED_IN_CLIENT
from tests.simulation.planted.catalog import PLANTED, SOURCE

BROKER_SEEDS, CLIENT_SEEDS = range(1, 101), range(1, 101)
"""Those of `.ci/run`."""
MISTAKES = ("NameError", "AttributeError", "TypeError")
"""These show a badly planted fault rather than a good check."""


def plant(fault):
    """Change the module as it is imported. Nothing is written, not even its bytecode."""
    path, source, get_code = str(SOURCE / "ottla" / fault.path), fault.source(), SourceFileLoader.get_code
    SourceFileLoader.get_code = lambda loader, name: (
        compile(source, path, "exec", dont_inherit=True) if loader.path == path else get_code(loader, name)
    )
    sys.path.insert(0, str(SOURCE))  # ahead of a compiled installation


def fails_anyway(name, seed):
    package = "tests.simulation" if name in PLANTED else "tests.simulation.applications"
    command = [sys.executable, "-m", package, str(seed)]
    return subprocess.run(command, env=os.environ | {"PYTHONPATH": str(SOURCE)}, check=False).returncode != 0


def is_missed_by_sweep(name, script):
    from tests.simulation.model import Violation  # these import the broker
    from tests.simulation.runner import ignore_dead_processes
    from tests.simulation.sweeps.scripts import CI_STEP, sweep

    ignore_dead_processes()
    try:
        with redirect_stdout(io.StringIO()):
            sweep(script, CI_STEP)
    except Violation as violation:
        print(f"{name}: {script}: {violation}", *getattr(violation, "__notes__", ()))
        return violation.kind == "outdated script"
    print(f"{name}: the script {script} has not caught it")
    return True


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.planted", description=__doc__)
    parser.add_argument("name", choices=PLANTED | PLANTED_IN_CLIENT, metavar="NAME", help="%(choices)s")
    name = parser.parse_args().name
    fault = (PLANTED | PLANTED_IN_CLIENT)[name]
    plant(fault)
    if fault.script is not None:
        return is_missed_by_sweep(name, fault.script)
    from tests.simulation.runner import check_seed  # these import the broker

    if name in PLANTED:
        from tests.simulation.scenario import Scenario
    else:
        from tests.simulation.applications.scenario import Scenario

    seeds = BROKER_SEEDS if name in PLANTED else CLIENT_SEEDS
    for seed in sorted(seeds, key=lambda seed: seed != fault.seed):
        failure, _ = check_seed(seed, argparse.Namespace(scenario=Scenario, trace=False, without=()))
        if failure is not None:
            print(f"{name}: seed {seed} {failure}")
            return any(f": {mistake}: " in failure for mistake in MISTAKES) or fails_anyway(name, seed)
    print(f"{name}: no seed has caught it")
    return True


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # it decides the order of sets
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})
    sys.exit(main())
