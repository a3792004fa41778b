"""The broker CPU that 10,000 ACLs add to a Produce request of one small record. The target is under 10%.

    python -m benchmarks.acls [--rounds 25] [--seconds 0.4]

Two brokers, with and without an authorizer, take the load in turns under `ottla.flush.policy=os`, where requests are
cheapest. The producer is no super user. The overhead is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import Final

from benchmarks.loads import PRODUCE_ONE
from benchmarks.overhead import measure_overhead, with_flags
from benchmarks.report import describe_machine
from benchmarks.systems import SYSTEMS
from benchmarks.target import started
from ottla.acls import ANONYMOUS, Acl, Operation, Pattern, Resource
from ottla.client.sync import Admin
from ottla.config.broker_config import STANDARD_AUTHORIZER

ACL_COUNT: Final = 10_000
PREFIX: Final = "load"
"""Of the topics that the load creates."""
AUTHORIZER: Final = (f"-oauthorizer.class.name={STANDARD_AUTHORIZER}", "-oallow.everyone.if.no.acl.found=true")
"""The open default lets the benchmark create ACLs. It does not apply to the topic, which has some."""


def acls() -> Iterator[Acl]:
    """Yield the producer's ACL, and those of others on the same prefixes and on other topics."""
    yield Acl(ANONYMOUS, Operation.ALL, Resource.TOPIC, PREFIX, Pattern.PREFIXED)
    for number in range(1, ACL_COUNT):
        name = (PREFIX, PREFIX[:2], f"{PREFIX}-{number}")[number % 3]
        pattern = Pattern.PREFIXED if number % 2 else Pattern.LITERAL
        yield Acl(f"User:app-{number}", Operation.WRITE, Resource.TOPIC, name, pattern)


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure the cost of ACLs for a Produce request.")
    parser.add_argument("--rounds", type=int, default=25, help="(%(default)s)")
    parser.add_argument("--seconds", type=float, default=0.4, help="per round and broker (%(default)s)")
    options = parser.parse_args()
    system = SYSTEMS["ottla-os"]
    system.prepare()
    with started(system) as plain, started(with_flags(system, *AUTHORIZER)) as secured:
        with Admin(secured.address) as admin:
            for error in filter(None, admin.create_acls(acls()).values()):
                raise error
        overhead = measure_overhead(PRODUCE_ONE, plain, secured, options.rounds, options.seconds)
    print(f"{options.rounds} rounds on {describe_machine()}.")
    print(f"CPU per request with {ACL_COUNT:,} ACLs: {overhead}.")


if __name__ == "__main__":
    main()
