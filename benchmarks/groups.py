"""Consumer groups on Ottla and Kafka: many active groups, and startup with many committed offsets.

    python -m benchmarks.groups [--systems kafka,ottla] [--seconds 60] [--write]

First, 1,000 groups of 10 members send heartbeats over 100 connections (`group_load`). Then a new broker is restarted
with 50 and with 100,000 committed offsets, and timed until every shard serves them.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import uvloop

from benchmarks.group_load import Connection, connect, run_load
from benchmarks.processes import Running, running
from benchmarks.report import Sheet, describe_machine, page_of, write_into
from benchmarks.systems import System, available
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla.common.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from ottla.common.records.hashing import coordinator_partition
from tests.support.ports import find_free_port

SHARDS: Final = 50
GROUPS: Final = 1_000
PARTITIONS: Final = 100
TOPIC: Final = "committed"
READY_TIMEOUT_S: Final = 60.0
PAUSE_S: Final = 0.005
SETTING: Final = "group.initial.rebalance.delay.ms=100"
"""Members that join within this delay share a generation. The default of 3 s would only lengthen the run."""
MARK: Final = "groups"


def _command(system: System, data: Path, port: int) -> list[str]:
    """Return the system's command with `SETTING` added."""
    return [*system.command(data, port), *(["-o"] if system.name.startswith("ottla") else []), SETTING]


@contextmanager
def _started(system: System, folder: Path) -> Iterator[tuple[Running, str]]:
    """Start a system on a folder, new or not, and yield it with its address."""
    port = find_free_port(system.ports)
    with running(_command(system, folder / "data", port), folder / "log") as server:
        yield server, f"127.0.0.1:{port}"


async def _connect_when_up(address: str, server: Running) -> Connection:
    """Wait until the broker listens. Raises `TimeoutError` with its output."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    while True:
        try:
            return await connect(address)
        except OSError:
            if time.monotonic() > deadline:
                raise TimeoutError(f"nobody listens at {address}: {server.log_tail()}") from None
            await asyncio.sleep(PAUSE_S)


async def _when_found(connection: Connection) -> None:
    """Wait until the offsets topic is there."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    while (await connection.request(FindCoordinatorRequest(key="g"), 0)).error_code:
        if time.monotonic() > deadline:
            raise TimeoutError("no group has a coordinator")
        await asyncio.sleep(PAUSE_S)


def _one_group_of_each_shard() -> list[str]:
    found: dict[int, str] = {}
    for number in range(GROUPS):
        found.setdefault(coordinator_partition(_group(number), SHARDS), _group(number))
    assert len(found) == SHARDS, "some shard has none of the groups"
    return list(found.values())


def _group(number: int) -> str:
    return f"committing-{number}"


async def _commit(connection: Connection, group_id: str, partitions: int) -> None:
    """Commit an offset for each partition, retrying until the group's shard is loaded."""
    rows = [
        OffsetCommitRequestPartition(partition_index=number, committed_offset=number + 1, committed_metadata="")
        for number in range(partitions)
    ]
    request = OffsetCommitRequest(group_id=group_id, topics=[OffsetCommitRequestTopic(name=TOPIC, partitions=rows)])
    deadline = time.monotonic() + READY_TIMEOUT_S
    while any(row.error_code for row in (await connection.request(request, 8)).topics[0].partitions):
        if time.monotonic() > deadline:
            raise TimeoutError(f"the offsets of {group_id} are refused")
        await asyncio.sleep(PAUSE_S)


async def _when_loaded(connection: Connection, groups: list[str], partitions: int) -> None:
    """Wait until the last offset of every group is there."""
    deadline = time.monotonic() + READY_TIMEOUT_S
    request = OffsetFetchRequest(
        groups=[
            OffsetFetchRequestGroup(
                group_id=group_id, topics=[OffsetFetchRequestTopics(name=TOPIC, partition_indexes=[partitions - 1])]
            )
            for group_id in groups
        ]
    )
    while not all(_offset(group) == partitions for group in (await connection.request(request, 8)).groups):
        if time.monotonic() > deadline:
            raise TimeoutError("offsets that were committed are not there")
        await asyncio.sleep(PAUSE_S)


def _offset(group: Any) -> int:
    if group.error_code or not group.topics:
        return -1
    offset: int = group.topics[0].partitions[0].committed_offset
    return offset


def measure_live_groups(system: System, seconds: float, sheet: Sheet) -> None:
    """Run many groups on a new broker."""
    with (
        tempfile.TemporaryDirectory(prefix=f"groups-{system.name}-") as folder,
        _started(system, Path(folder)) as (
            server,
            address,
        ),
    ):

        async def load() -> None:
            (await _connect_when_up(address, server)).close()
            found = await run_load(address, seconds=seconds, cpu_seconds=server.cpu_seconds)
            name = system.name
            sheet.put(name, "forming 1,000 groups of 10, s", found.forming_s)
            sheet.put(name, "heartbeats", found.heartbeats)
            sheet.put(name, "members expelled", found.expelled)
            sheet.put(name, "heartbeats without a response", found.unanswered)
            sheet.put(name, "heartbeat p50, ms", found.p50_ms)
            sheet.put(name, "heartbeat p99, ms", found.p99_ms)
            sheet.put(name, "heartbeat max, ms", found.max_ms)
            sheet.put(name, "broker CPU during the heartbeats, s", found.cpu_s)
            sheet.put(name, "client send lag p99, ms", found.own_lag_p99_ms)

        uvloop.run(load())


def measure_load_of_offsets(system: System, sheet: Sheet) -> None:
    """Time startup with 50 committed offsets, then with 100,000."""
    with tempfile.TemporaryDirectory(prefix=f"offsets-{system.name}-") as name:
        folder = Path(name)
        few = _one_group_of_each_shard()

        async def prepare(address: str, server: Running) -> None:
            connection = await _connect_when_up(address, server)
            await _when_found(connection)
            topic = CreatableTopic(name=TOPIC, num_partitions=PARTITIONS, replication_factor=1)
            await connection.request(CreateTopicsRequest(topics=[topic]), 4)
            for group_id in few:
                await _commit(connection, group_id, 1)

        async def wait(address: str, server: Running, partitions: int) -> tuple[float, float]:
            connection = await _connect_when_up(address, server)
            await _when_loaded(connection, few, partitions)
            return time.monotonic(), server.cpu_seconds()

        async def commit_all(address: str, server: Running) -> None:
            connection = await _connect_when_up(address, server)
            for number in range(GROUPS):
                await _commit(connection, _group(number), PARTITIONS)

        async def check_all(address: str, server: Running) -> None:
            connection = await _connect_when_up(address, server)
            await _when_loaded(connection, [_group(number) for number in range(GROUPS)], PARTITIONS)

        with _started(system, folder) as (server, address):
            uvloop.run(prepare(address, server))
        few_began = time.monotonic()
        with _started(system, folder) as (server, address):
            few_at, few_cpu_s = uvloop.run(wait(address, server, 1))
            uvloop.run(commit_all(address, server))
        all_began = time.monotonic()
        with _started(system, folder) as (server, address):
            all_at, all_cpu_s = uvloop.run(wait(address, server, PARTITIONS))
            uvloop.run(check_all(address, server))
    sheet.put(system.name, "startup with 50 offsets, s", few_at - few_began)
    sheet.put(system.name, "startup with 50 offsets, CPU s", few_cpu_s)
    sheet.put(system.name, "startup with 100,000 offsets, s", all_at - all_began)
    sheet.put(system.name, "startup with 100,000 offsets, CPU s", all_cpu_s)


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure consumer groups on several systems.")
    parser.add_argument("--systems", default="kafka,ottla", help="names, separated by commas (%(default)s)")
    parser.add_argument("--seconds", type=float, default=60, help="how long the groups live (%(default)s)")
    parser.add_argument("--write", action="store_true", help="replace the published tables")
    options = parser.parse_args()
    sheet = Sheet()
    for system in available(options.systems.split(",")):
        print(system.name, file=sys.stderr, flush=True)
        try:
            measure_live_groups(system, options.seconds, sheet)
            measure_load_of_offsets(system, sheet)
        except (TimeoutError, AssertionError, ConnectionError) as failure:
            sheet.note(f"{system.name}: {failure}")
    text = f"{sheet.format()}\n\nOne run of {options.seconds:g} s on {describe_machine()}."
    print(text)
    if options.write:
        write_into(page_of(MARK), text, MARK)
    sys.exit(1 if sheet.notes else 0)


if __name__ == "__main__":
    main()
