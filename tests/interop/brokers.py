"""Brokers under test as processes: Ottla, or Apache Kafka itself.

The same suite runs against both. Against Kafka (`OTTLA_INTEROP_BROKER=kafka`) it shows that the tests are right.
"""

import os
import subprocess
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, Protocol, Self

from tests.support.polling import TIMEOUT_SECONDS, wait_until
from tests.support.ports import find_free_port, is_open
from tests.support.process import READY, ServerProcess, command

ROOT: Final = Path(__file__).resolve().parents[2]
KAFKA_HOME: Final = Path(os.environ.get("KAFKA_HOME", ROOT / ".cache/kafka-4.4.0"))
OTTLA: Final = Path(os.environ.get("OTTLA", Path(sys.executable).with_name("ottla")))

QUICK_FLAGS: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto")
"""Short-lived JVMs spend most of their CPU time in the optimizing compiler."""
ARCHIVE_FLAGS: Final = (f"-XX:SharedArchiveFile={KAFKA_HOME}/classes.jsa", "-Xlog:cds*=off")
"""Half of the rest is class loading. The Makefile builds this archive for class paths that begin with Kafka's."""
QUICK_JVM: Final = {"KAFKA_JVM_PERFORMANCE_OPTS": " ".join(QUICK_FLAGS + ARCHIVE_FLAGS)}

STOP_TIMEOUT_S: Final = 30.0

CLUSTER_ID: Final = "MkU3OEVBNTcwNTJENDM2Qg"
NODE_PROPERTIES: Final = """
node.id={node_id}
process.roles={roles}
listeners={listeners}
log.dirs={data}
controller.quorum.voters=1@127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
offsets.topic.num.partitions=1
transaction.state.log.num.partitions=1
default.replication.factor=3
auto.leader.rebalance.enable=false
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=2097152
"""


class Broker(Protocol):
    """A broker on a data folder of its own, on loopback."""

    data: Path

    @property
    def address(self) -> str:
        """HOST:PORT, the same after every restart."""

    def start(self) -> None:
        """Start it; returns when it is ready."""

    def stop(self) -> None:
        """End it as an administrator would (SIGTERM) and wait until it is gone."""

    def restart(self) -> None: ...

    def kill(self) -> None:
        """End it as a crash would (SIGKILL); `start` brings it back on the same data."""


class BrokerProcess(ABC):
    """A broker of any kind that can be restarted on its data."""

    address: str

    def __init__(self, folder: Path) -> None:
        self.data = folder / "data"
        self.log = folder / "broker.log"
        self.server: ServerProcess | None = None
        self.is_running = False
        """Whether the test has started it and not stopped it."""
        folder.mkdir(parents=True, exist_ok=True)

    @property
    def printed(self) -> str:
        """Its output since the last start."""
        return self.server.printed if self.server else ""

    @abstractmethod
    def command(self) -> list[str]: ...

    @abstractmethod
    def is_ready(self, printed: str) -> bool: ...

    def start(self) -> None:
        self.server = ServerProcess(self.command(), self.log, env=os.environ | QUICK_JVM)
        self.is_running = True
        self.server.wait_until(lambda: self.is_ready(self.printed))

    def stop(self) -> None:
        if self.is_running:
            self.is_running = False
            self.server.stop(seconds=STOP_TIMEOUT_S)

    def restart(self) -> None:
        self.stop()
        self.start()

    def kill(self) -> None:
        assert self.is_running, "only a running broker can be killed"
        self.is_running = False
        self.server.kill()


class OttlaBroker(BrokerProcess):
    """`ottla serve` as installed. It keeps its port over restarts."""

    def __init__(self, folder: Path, *settings: str) -> None:
        super().__init__(folder)
        self._settings = settings
        self.address = f"127.0.0.1:{find_free_port()}"

    def command(self) -> list[str]:
        return command(self.data, *self._settings, listen=self.address, program=[OTTLA])

    def is_ready(self, printed: str) -> bool:
        for line in printed.splitlines(keepends=True):
            _, found, address = line.partition(READY)
            if found and line.endswith("\n"):
                self.address = address.split()[0]
                return True
        return False


class KafkaBroker(BrokerProcess):
    """Apache Kafka in one process, by default 4.4."""

    def __init__(self, folder: Path, *settings: str, home: Path = KAFKA_HOME) -> None:
        super().__init__(folder)
        self._home = home
        self._settings = settings
        self._port = find_free_port(2)
        self.address = f"127.0.0.1:{self._port}"

    @property
    def controller_address(self) -> str:
        return f"127.0.0.1:{self._port + 1}"

    def command(self) -> list[str]:
        return [str(ROOT / "tools/kafka-start"), str(self._home), str(self.data), str(self._port), *self._settings]

    def is_ready(self, printed: str) -> bool:
        return is_open("127.0.0.1", self._port)


class KafkaNode(BrokerProcess):
    """A broker of a `KafkaCluster`. Node 1 is also its controller."""

    def __init__(self, folder: Path, node_id: int, controller_port: int, *settings: str) -> None:
        super().__init__(folder)
        self._port = controller_port + node_id
        self.address = f"127.0.0.1:{self._port}"
        roles, listeners = "broker", f"PLAINTEXT://{self.address}"
        if node_id == 1:
            roles, listeners = "broker,controller", f"{listeners},CONTROLLER://127.0.0.1:{controller_port}"
        common = NODE_PROPERTIES.format(
            node_id=node_id, roles=roles, listeners=listeners, data=self.data, controller_port=controller_port
        )
        self._properties = folder / "server.properties"
        self._properties.write_text(common + "\n".join(settings).replace("{node_id}", str(node_id)))

    def start(self) -> None:
        if not self.data.exists():
            formatting = [KAFKA_HOME / "bin/kafka-storage.sh", "format", "-t", CLUSTER_ID, "-c", self._properties]
            subprocess.run(formatting, check=True, env=os.environ | QUICK_JVM)
        super().start()

    def command(self) -> list[str]:
        return ["env", "KAFKA_HEAP_OPTS=-Xmx384m", str(KAFKA_HOME / "bin/kafka-server-start.sh"), str(self._properties)]

    def is_ready(self, printed: str) -> bool:
        return is_open("127.0.0.1", self._port)


class KafkaCluster:
    """Three Apache Kafka brokers, which run until the end of a `with` block. A setting may contain `{node_id}`."""

    def __init__(self, folder: Path, *settings: str) -> None:
        port = find_free_port(4)
        self.nodes = {node_id: KafkaNode(folder / str(node_id), node_id, port, *settings) for node_id in (1, 2, 3)}
        self.address = ",".join(node.address for node in reversed(self.nodes.values()))

    def __enter__(self) -> Self:
        try:
            with ThreadPoolExecutor() as pool:
                list(pool.map(KafkaNode.start, self.nodes.values()))
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        for node in self.nodes.values():
            if node.is_running:
                node.kill()


def make_broker(folder: Path, *settings: str) -> Broker:
    """Return the broker that the environment asks for, not started yet."""
    kinds: dict[str, type[OttlaBroker] | type[KafkaBroker]] = {"ottla": OttlaBroker, "kafka": KafkaBroker}
    return kinds[os.environ.get("OTTLA_INTEROP_BROKER", "ottla")](folder, *settings)


def expect_metadata(condition: Callable[[], object]) -> None:
    """Check the effect of a change. Kafka's broker learns of it after the controller has responded; Ottla's before."""
    is_kafka = os.environ.get("OTTLA_INTEROP_BROKER") == "kafka"
    wait_until(condition, "the change is visible", seconds=TIMEOUT_SECONDS if is_kafka else 0)
