"""The command line that runs seeds of a scenario."""

import argparse
import gc
import logging
import os
import random
import sys
import time
import traceback
import warnings
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.simulation.world import World

REPLAY_EVERY = 50
PROGRESS_EVERY = 25


def fix_hash_seed():
    """Start this program again unless the order of sets is the same in every run."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})


def ignore_dead_processes():
    """Killed processes leave coroutines and generators behind, which fail when they are collected."""
    warnings.filterwarnings("ignore", "coroutine .* was never awaited")
    sys.unraisablehook = lambda _: None


def run_seed(seed, options):
    """Return the run's failure or None, and the digest of its responses."""
    world = World(seed, is_traced=options.trace)
    try:
        world.run(lambda _: options.scenario(world, options.without).run())
    except Exception as error:
        if options.trace:
            traceback.print_exc(file=sys.stdout)
        return f"at {world.loop.now:.3f} s: {type(error).__name__}: {error}", None
    return None, world.digest.digest()


def check_seed(seed, options):
    """Return the failure or None, and the CPU seconds used."""
    started = time.process_time()
    ignore_dead_processes()
    logging.lastResort = logging.NullHandler()  # the clients of dead processes also log when they are collected
    failure, digest = run_seed(seed, options)
    is_replayed = failure is None and seed % REPLAY_EVERY == 0 and not options.trace
    if is_replayed and (replay := run_seed(seed, options)) != (None, digest):
        failure = f"differs in a second run: {replay[0] or 'other responses'}"
    gc.collect()
    return failure, time.process_time() - started


def main(package, description, scenario, optional):
    """Run `scenario(world, excluded)` for each seed. `optional` names what `--without` may exclude."""
    fix_hash_seed()
    parser = argparse.ArgumentParser(prog=f"python -m {package}", description=description)
    parser.set_defaults(scenario=scenario)
    parser.add_argument("seeds", type=int, nargs="*", help="the seeds to run (default: a random one)")
    parser.add_argument("--count", type=int, default=1, help="run this many consecutive seeds from each")
    parser.add_argument("--workers", type=int, default=1, help="the number of processes")
    parser.add_argument("--trace", action="store_true", help="print requests, responses, faults and the log")
    parser.add_argument(
        "--without",
        nargs="+",
        default=(),
        choices=optional,
        metavar="NAME",
        help="leave out faults and drills: %(choices)s",
    )
    options = parser.parse_args()
    firsts = options.seeds or [random.randrange(10**9)]
    seeds = [first + number for first in firsts for number in range(options.count)]
    failures = cpu_seconds = 0
    gc.freeze()
    with ProcessPoolExecutor(options.workers) as pool:
        results = (pool.map if options.workers > 1 else map)(partial(check_seed, options=options), seeds)
        for count, (seed, (failure, seconds)) in enumerate(zip(seeds, results, strict=True), 1):
            cpu_seconds += seconds
            if failure is not None:
                failures += 1
                print(f"seed {seed} {failure}", flush=True)
            if count % PROGRESS_EVERY == 0:
                print(f"{count} seeds run, {failures} failed", file=sys.stderr)
    print(f"{len(seeds) - failures} of {len(seeds)} seeds from {seeds[0]} passed in {cpu_seconds:.1f} CPU seconds")
    if failures and not options.trace:
        print(f"replay one with: {parser.prog} SEED --trace", *options.without and ["--without", *options.without])
    return bool(failures)
