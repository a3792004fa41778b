"""The broker CPU that `ottla.required.groups` adds to produce, fetch and commit. The target is none.

`python -m benchmarks.stalls required` measures the retention check.
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from benchmarks.overhead import measure_overhead
from benchmarks.report import describe_machine
from benchmarks.rounds import Load, Run, repeat
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, own_broker
from benchmarks.wire import Connection, Frame, fetch_request, produce_request
from ottla.client import TopicPartition, sync
from ottla.client.requests.results import all_or_raise
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from tests.support.share import build

TOPIC: Final = "orders"
GROUPS: Final = ("billing", "shipping", "audit")
PIPELINED: Final = 50


def _load(name: str, frame: Frame, topics_field: str, partitions_field: str) -> Load:
    """Repeat one request. The two fields lead to the partition's error code in its response."""

    @contextmanager
    def open_load(target: Target) -> Iterator[Run]:
        def step() -> int:
            connection.send(*[frame] * PIPELINED)
            responses = [connection.receive() for _ in range(PIPELINED)]
            (topic,) = getattr(frame.decode(responses[-1]), topics_field)
            (partition,) = getattr(topic, partitions_field)
            if partition.error_code:
                raise LoadFailed(f"{name} failed with error {partition.error_code}")
            return PIPELINED

        with Connection(target.address) as connection:
            yield repeat(step)

    return Load(name, "request", open_load)


def _loads() -> Iterator[Load]:
    yield _load("Produce", Frame(produce_request(TOPIC, [0]), 9), "responses", "partition_responses")
    yield _load("Fetch", Frame(fetch_request({TOPIC: {0: 0}}, max_bytes=1000), 11), "responses", "partitions")
    topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
    commit = build(OffsetCommitRequest, {"group_id": GROUPS[0], "topics": topics})
    yield _load("OffsetCommit", Frame(commit, 8), "topics", "partitions")


def _prepare(target: Target, configs: dict[str, str]) -> None:
    target.create_topic(TOPIC, 1, configs)
    with sync.Admin(target.address) as admin:
        for group in GROUPS:
            all_or_raise(admin.groups.commit(group, {TopicPartition(TOPIC, 0): 0}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=40, help="(%(default)s)")
    parser.add_argument("--seconds", type=float, default=0.2, help="per round and broker (%(default)s)")
    options = parser.parse_args()
    system = SYSTEMS["ottla-os"]
    system.prepare()
    print("| Request | CPU added by three required groups |\n|---|---|")
    with own_broker(system) as plain, own_broker(system) as requiring:
        _prepare(plain, {})
        _prepare(requiring, {"ottla.required.groups": ",".join(GROUPS)})
        for load in _loads():
            print(f"| {load.name} | {measure_overhead(load, plain, requiring, options.rounds, options.seconds)} |")
    print(f"\nMedians of {options.rounds} alternating rounds on {describe_machine()}.")


if __name__ == "__main__":
    main()
