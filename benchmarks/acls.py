"""The broker CPU that 10,000 ACLs add to a Produce request of one small record. The target is under 10%.

    python -m benchmarks.acls [--rounds 9] [--requests 50000]

Two brokers, with and without an authorizer, take the load in turns under `ottla.flush.policy=os`, where requests are
cheapest. The producer is no super user. The overhead is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.bench import describe_machine
from benchmarks.loads import PRODUCE_ONE, Target
from benchmarks.processes import find_free_port, running
from benchmarks.systems import SYSTEMS, prepare_loadgen
from ottla.acls import ANONYMOUS, Acl, Operation, Pattern, Resource
from ottla.client.sync import Admin
from ottla.config.broker_config import STANDARD_AUTHORIZER

ACL_COUNT: Final = 10_000
TOPIC: Final = "orders"
AUTHORIZER: Final = (f"-oauthorizer.class.name={STANDARD_AUTHORIZER}", "-oallow.everyone.if.no.acl.found=true")
"""The open default lets the benchmark create ACLs. It does not apply to the topic, which has some."""


def acls() -> Iterator[Acl]:
    """Yield the producer's ACL, and those of others on the same topic, its prefixes and other topics."""
    yield Acl(ANONYMOUS, Operation.WRITE, Resource.TOPIC, TOPIC[:3], Pattern.PREFIXED)
    for number in range(1, ACL_COUNT):
        name = (TOPIC, TOPIC[: 1 + number % 5], f"{TOPIC}-{number}")[number % 3]
        pattern = Pattern.PREFIXED if number % 2 else Pattern.LITERAL
        yield Acl(f"User:app-{number}", Operation.WRITE, Resource.TOPIC, name, pattern)


@contextmanager
def broker(*flags: str) -> Iterator[Target]:
    system, port = SYSTEMS["ottla-os"], find_free_port(1)
    system.prepare()
    with (
        tempfile.TemporaryDirectory(prefix="acls-") as folder,
        running([*system.command(Path(folder), port), *flags], Path(folder) / "log") as server,
    ):
        target = Target(prepare_loadgen(), f"127.0.0.1:{port}", server)
        target.call("ready", topic="ready", timeout=60)
        PRODUCE_ONE.create(target, TOPIC)
        PRODUCE_ONE.warm_up(target, TOPIC, 1)
        yield target


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the cost of ACLs for a Produce request.")
    parser.add_argument("--rounds", type=int, default=9, help="(%(default)s)")
    parser.add_argument("--requests", type=int, default=50_000, help="per round and broker (%(default)s)")
    options = parser.parse_args()
    load = replace(PRODUCE_ONE, requests=options.requests)
    with broker() as plain, broker(*AUTHORIZER) as secured:
        with Admin(secured.address) as admin:
            for error in filter(None, admin.create_acls(acls()).values()):
                raise error
        rounds = [
            [load.run(target, TOPIC, megabytes=0).cpu_us_per_request for target in (plain, secured)]
            for _ in range(options.rounds)
        ]
    without, with_acls = map(median, zip(*rounds, strict=True))
    overheads = [second / first - 1 for first, second in rounds]
    print(f"{options.rounds} rounds on {describe_machine()}.")
    print(f"CPU per request: {without:.1f} µs without an authorizer, {with_acls:.1f} µs with {ACL_COUNT:,} ACLs.")
    print(f"Overhead: {median(overheads):+.1%} (rounds: {min(overheads):+.0%} to {max(overheads):+.0%}).")


if __name__ == "__main__":
    main()
