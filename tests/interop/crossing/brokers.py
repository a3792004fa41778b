"""The two brokers on one folder with two log directories, and what became of the folder."""

import re
import shutil
from pathlib import Path
from typing import Final

from tests.interop.brokers import KafkaBroker, OttlaBroker
from tests.interop.clients.console import QUICK_JVM

SNAPSHOTS: Final = "metadata.log.max.record.bytes.between.snapshots=3000"
"""Often enough for either broker to start from snapshots of the other."""
AUTHORIZES: Final = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
)
KAFKA_SETTINGS: Final = (
    SNAPSHOTS,
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=2",
    "log.index.interval.bytes=1024",
    *AUTHORIZES,
)
OTTLA_SETTINGS: Final = (
    SNAPSHOTS,
    *AUTHORIZES,
    "offsets.topic.num.partitions=3",
    "log.retention.check.interval.ms=200",
    "group.initial.rebalance.delay.ms=0",
)
CLEANS: Final = "log.cleaner.backoff.ms=100"
DOES_NOT_CLEAN: Final = "log.cleaner.enable=false"
USUAL: Final = re.compile(
    r"Performing controller activation|`log.cleaner.enable` is deprecated|has already been closed"
    r"|Exceptionally slow controller event"  # any that takes 2 s of real time
    # At startup, Kafka may report its directories with the broker epoch of its last run. Other causes still show.
    r"|request RequestHeader\(apiKey=ASSIGN_REPLICAS_TO_DIRS|error: STALE_BROKER_EPOCH\. Retrying"
    # Its controller may try to register before it is active, and then retries. Other causes get a second line.
    r"|request RequestHeader\(apiKey=CONTROLLER_REGISTRATION"
)


class CrossedKafka(KafkaBroker):
    """Apache Kafka, whose metadata log remembers the port next to its own."""

    def __init__(self, folder: Path, port: int, *settings: str) -> None:
        super().__init__(folder, *KAFKA_SETTINGS, log_dirs(folder))
        self.settings: tuple[str, ...] = settings
        self._port = port
        self.address = f"127.0.0.1:{port}"

    @property
    def warnings(self) -> list[str]:
        """What it warned of since its start, but for what it always says and what a busy machine causes."""
        lines = self.printed.splitlines()
        return [line for line in lines if re.search(r" (WARN|ERROR|FATAL) ", line) and not USUAL.search(line)]

    def command(self) -> list[str]:
        return ["env", *(f"{name}={value}" for name, value in QUICK_JVM.items()), *super().command(), *self.settings]


class CrossedOttla(OttlaBroker):
    """Ottla. With a port, it listens there, and tells a Kafka to come where its controller's port is."""

    def __init__(self, folder: Path, port: int | None, *settings: str) -> None:
        super().__init__(folder, *OTTLA_SETTINGS, log_dirs(folder), *settings)
        if port is not None:
            self.address = f"127.0.0.1:{port}"
            self._settings += (
                f"listeners=PLAINTEXT://{self.address},CONTROLLER://127.0.0.1:{port + 1}",
                f"advertised.listeners=PLAINTEXT://{self.address}",
                "controller.listener.names=CONTROLLER",
                "process.roles=broker,controller",
            )


def log_dirs(folder: Path) -> str:
    return f"log.dirs={folder / 'data'},{folder / 'second'}"


def copy(folder: Path, target: Path) -> Path:
    """Copy a folder of log directories, whatever their broker is."""
    shutil.copytree(folder, target, symlinks=True)
    return target


def is_cleaned(folder: Path, *partitions: str) -> bool:
    """Whether these partitions are compacted up to their active segments."""
    cleaned = {}
    for checkpoint in folder.glob("*/cleaner-offset-checkpoint"):
        for line in checkpoint.read_text().splitlines()[2:]:
            topic, partition, offset = line.split()
            cleaned[f"{topic}-{partition}"] = int(offset)
    active = {name: max(int(log.stem) for log in folder.glob(f"*/{name}/*.log")) for name in partitions}
    return all(cleaned.get(name) == base_offset for name, base_offset in active.items())
