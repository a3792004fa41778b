"""A running system under test: starting it, creating its topics and running the load generator against it."""

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.processes import Running, running
from benchmarks.systems import System, prepare_loadgen
from benchmarks.wire import TIMEOUT_S, Connection, fetch_request
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla.errors import TopicAlreadyExists
from tests.support.ports import find_free_port

READY_TIMEOUT_S: Final = 150


class LoadFailed(Exception):
    """A load got an error or no response."""


@dataclass(frozen=True, slots=True)
class Target:
    loadgen: Path
    address: str
    server: Running
    is_baseline: bool = False
    """True for the C baseline, which understands only the load generator's requests."""
    flushes: bool = False
    """True if it uses topics of its own with `flush.messages=1`, so that Kafka syncs before it acknowledges."""

    def call(self, command: str, **flags: object) -> dict[str, float]:
        """Run one command of the load generator and return its result. Raises `LoadFailed`."""
        arguments = [text for name, value in flags.items() for text in (f"-{name}", str(value))]
        try:
            done = subprocess.run(
                [str(self.loadgen), command, "-addr", self.address, *arguments],
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise LoadFailed(f"{command}: no response in {TIMEOUT_S} s") from None
        if done.returncode or not done.stdout.strip():
            raise LoadFailed(f"{command}: {(done.stderr or 'no output').strip()[-200:]}")
        result: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
        if result.get("errors"):
            raise LoadFailed(f"{command}: {result['errors']:g} errors, the last with code {result.get('last_error')}")
        return result

    def create_topic(self, name: str, partitions: int, configs: Mapping[str, str] | None = None) -> str:
        """Create a topic unless it exists, wait until all of its partitions can be read, and return its name."""
        if self.is_baseline:
            self.call("create", topic=name, partitions=partitions)
            return name
        if self.flushes:
            name, configs = f"{name}-flushed", {**(configs or {}), "flush.messages": "1"}
        settings = [CreatableTopicConfig(name=key, value=value) for key, value in (configs or {}).items()]
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=1, configs=settings)
        with Connection(self.address) as connection:
            (created,) = connection.call(CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_S * 1000), 4).topics
            if created.error_code == TopicAlreadyExists.code:
                return name
            if created.error_code:
                raise LoadFailed(f"cannot create {name}: {created.error_message}")
            deadline = time.monotonic() + TIMEOUT_S
            probe = fetch_request({name: dict.fromkeys(range(partitions), 0)})
            while any(row.error_code for found in connection.call(probe, 11).responses for row in found.partitions):
                if time.monotonic() > deadline:
                    raise LoadFailed(f"{name} is not readable after {TIMEOUT_S} s")
                time.sleep(0.05 + partitions / 5000)
        return name


@contextmanager
def started(system: System, folder: Path | None = None) -> Iterator[Target]:
    """Run a system until it has served a produce and a fetch, then yield it. Raises `LoadFailed`.

    Without `folder` its data is temporary, and it is killed at the end instead of shut down.
    """
    with tempfile.TemporaryDirectory(prefix=f"bench-{system.name}-") as scratch:
        port = find_free_port(system.ports)
        with running(system.command(folder or Path(scratch), port), Path(scratch) / "log") as server:
            target = Target(prepare_loadgen(), f"127.0.0.1:{port}", server, system.name == "floor")
            try:
                probed = replace(target, address=f"127.0.0.1:{port + system.ready_port}")
                probed.call("ready", topic="ready", timeout=READY_TIMEOUT_S)
            except LoadFailed:
                raise LoadFailed(f"{system.name} did not start: {server.log_tail()}") from None
            yield target
            if folder is None:
                server.kill()


@contextmanager
def own_broker(system: System, options: Sequence[str] = (), folder: Path | None = None) -> Iterator[Target]:
    """Like `started`, for one of Ottla's systems with more options, and without the load generator."""
    with (
        tempfile.TemporaryDirectory(prefix=f"bench-{system.name}-") as scratch,
        running([*system.command(folder or Path(scratch), 0), *options], Path(scratch) / "log") as server,
    ):
        yield Target(Path(), server.wait_until_ready(), server)
        if folder is None:
            server.kill()
