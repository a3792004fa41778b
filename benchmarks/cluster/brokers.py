"""Three Ottla or Kafka brokers on loopback."""

import re
import subprocess
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from benchmarks.processes import Running, running
from benchmarks.systems import KAFKA_JVM, SYSTEMS, kafka_home
from benchmarks.target import LoadFailed
from benchmarks.wire import TIMEOUT_S, Connection, produce_request
from ottla.common.protocol.messages.create_topics import CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from ottla.common.protocol.messages.delete_topics import DeleteTopicsRequest
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla.common.system.random_ids import random_uuid
from ottla.model import format_uuid
from tests.support.ports import find_free_port

NODES: Final = (1, 2, 3)


class Brokers(ExitStack):
    """Broker 1 is never stopped and serves the metadata. Leaving the block kills all brokers."""

    def __init__(self, folder: Path, cluster_settings: Mapping[str, str] | None, count: int = len(NODES)) -> None:
        """Without `cluster_settings` the brokers are Kafka's."""
        super().__init__()
        self._count = count
        self.processes: dict[int, Running] = {}
        self._folder = folder
        self._settings = cluster_settings
        first = find_free_port(2 * len(NODES))
        self._ports = {node: first + 2 * index for index, node in enumerate(NODES)}
        self._kafka_id = format_uuid(random_uuid())

    def start(self, *nodes: int) -> None:
        for node in nodes:
            folder = self._folder / str(node)
            folder.mkdir(exist_ok=True)
            if self._settings is None:
                command = self._kafka_command(node, folder)
            else:
                flags = (f"-o{name}={value}" for name, value in {**self._settings, "node.id": node}.items())
                command = [*SYSTEMS["ottla"].command(folder, self._ports[node]), *flags]
            self.processes[node] = server = self.enter_context(running(command, folder / "log"))
            self.callback(server.process.kill)
        self._wait("startup", lambda: len(self._metadata().brokers) == self._count)

    def connect(self, node: int) -> Connection:
        return Connection(f"127.0.0.1:{self._ports[node]}")

    def cpu_seconds(self) -> float:
        return sum(server.cpu_seconds() - server.jit_seconds() for server in self.processes.values())

    def peak_mb(self, *nodes: int) -> float:
        status = "".join(Path(f"/proc/{self.processes[node].process.pid}/status").read_text() for node in nodes)
        return max(map(int, re.findall(r"VmHWM:\s*(\d+)", status))) / 1024

    def create_topic(self, name: str, partitions: int) -> dict[int, list[int]]:
        """Create a topic, write a record to each partition, and return the partitions by leader."""
        configs = [CreatableTopicConfig(name="min.insync.replicas", value=str(min(self._count, 2)))]
        topic = CreatableTopic(name=name, num_partitions=partitions, replication_factor=self._count, configs=configs)
        with self.connect(1) as connection:
            (created,) = connection.call(CreateTopicsRequest(topics=[topic], timeout_ms=TIMEOUT_S * 1000), 4).topics
        if created.error_code:
            raise LoadFailed(f"cannot create {name}: {created.error_message}")
        self.write_to_each(name, set(range(partitions)))
        return self.leaders(name)

    def delete_topic(self, name: str) -> None:
        with self.connect(1) as connection:
            connection.call(DeleteTopicsRequest(topic_names=[name], timeout_ms=TIMEOUT_S * 1000), 4)

    def leaders(self, topic: str) -> dict[int, list[int]]:
        found = defaultdict(list)
        for one in self._metadata(topic).topics[0].partitions:
            found[one.leader_id].append(one.partition_index)
        return found

    def write_to_each(self, topic: str, partitions: set[int], *, avoided: int | None = None) -> None:
        """Retry until a leader other than `avoided` has acknowledged a record for each partition."""
        remaining = set(partitions)

        def attempt() -> bool:
            for node, led in self.leaders(topic).items():
                if node in NODES and node != avoided and (wanted := remaining.intersection(led)):
                    with self.connect(node) as connection:
                        rows = connection.call(produce_request(topic, wanted), 7).responses[0].partition_responses
                    remaining.difference_update(row.index for row in rows if not row.error_code)
            return not remaining

        self._wait(f"writing to {topic}", attempt)

    def wait_until_balanced(self, topic: str) -> None:
        def is_balanced() -> bool:
            partitions = self._metadata(topic).topics[0].partitions
            return all(one.leader_id == one.replica_nodes[0] and len(one.isr_nodes) == 3 for one in partitions)

        self._wait("rebalancing", is_balanced)

    def _metadata(self, *topics: str) -> Any:
        named = [MetadataRequestTopic(name=topic) for topic in topics]
        with self.connect(1) as connection:
            return connection.call(MetadataRequest(topics=named, allow_auto_topic_creation=False), 8)

    def _wait(self, what: str, is_done: Callable[[], bool]) -> None:
        self.processes[1].wait_until(is_done, what, seconds=TIMEOUT_S, ignoring=OSError)

    def _kafka_command(self, node: int, folder: Path) -> list[str]:
        port, scripts, file = self._ports[node], kafka_home() / "bin", folder / "server.properties"
        settings = {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(f"{one}@127.0.0.1:{self._ports[one] + 1}" for one in NODES),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{port + 1}",
            "log.dirs": folder / "data",
            "leader.imbalance.check.interval.seconds": 2,
        }
        if not file.exists():
            file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
            formatting = [scripts / "kafka-storage.sh", "format", f"--cluster-id={self._kafka_id}", "-c", file]
            subprocess.run(formatting, check=True, stdout=subprocess.DEVNULL)
        return ["env", f"KAFKA_HEAP_OPTS={KAFKA_JVM}", str(scripts / "kafka-server-start.sh"), str(file)]
