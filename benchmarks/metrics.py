"""The broker CPU that the counters of `--http` add to the cheapest request. The target is under 3%."""

from __future__ import annotations

import argparse

from benchmarks.loads import PRODUCE_ONE
from benchmarks.overhead import measure_overhead, with_flags
from benchmarks.report import describe_machine
from benchmarks.systems import SYSTEMS
from benchmarks.target import started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=40, help="(%(default)s)")
    parser.add_argument("--seconds", type=float, default=0.2, help="per round and broker (%(default)s)")
    options = parser.parse_args()
    lines = ["| Flush policy | Added CPU per single-record Produce request |", "|---|---|"]
    for policy, system in (("fsync", SYSTEMS["ottla"]), ("os", SYSTEMS["ottla-os"])):
        system.prepare()
        with started(system) as plain, started(with_flags(system, "--http", "127.0.0.1:0")) as counting:
            overhead = measure_overhead(PRODUCE_ONE, plain, counting, options.rounds, options.seconds)
        lines.append(f"| `{policy}` | {overhead} |")
    text = "\n".join([*lines, "", f"Medians of {options.rounds} alternating rounds on {describe_machine()}."])
    print(text)


if __name__ == "__main__":
    main()
