"""The life cycle of an engine. What the broker calls at run time is in `server/storage_interface.py`."""

from asyncio import Future
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Literal, NamedTuple, Protocol

from ottla.common.health.health import Health
from ottla.server.broker.broker import Broker
from ottla.server.broker.leadership import Leadership, SoleLeadership
from ottla.server.broker.local_peers import LocalPeers
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.image import ListenerImage
from ottla.server.broker.runtime.peers import Peers
from ottla.server.storage_interface import CoordinatorStore, LogDirectories, Membership, RecordLog, RetentionGuard
lazy from ottla.server.broker.adapters.jafka_topics import ByteLogs
lazy from ottla.server.storage.backup.responder import BackupStatus
lazy from ottla.server.storage.cleanup.size_cap import CapUsage

if TYPE_CHECKING:
    from ottla.server.cluster.control.plane import ControlPlane

type StorageOperation = Literal["flush", "commit", "upload"]
type ObserverFactory = Callable[[StorageOperation], Callable[[float], None]]


class StartError(Exception):
    """Startup failed. The message gives the reason in one line."""


def _local_peers(broker: Broker) -> Peers:
    return LocalPeers(broker, broker.offload.call_soon)


class EngineParts(NamedTuple):
    """What an engine contributes to a `Broker`. The defaults are those of a single broker."""

    log: RecordLog
    directories: LogDirectories
    state: CoordinatorStore
    metadata: MetadataController
    membership: Membership
    health: Health
    leadership: Leadership = SoleLeadership()
    create_peers: Callable[[Broker], Peers] = _local_peers
    control: ControlPlane | None = None
    """Set for a cluster broker."""
    failure: Future[str] | None = None
    """See `Server.failure`."""


class Engine(Protocol):
    """Stores a broker's data. The server calls `open`, `advertise`, `activate`, `start_background_tasks`, `close`.

    Startup steps raise `StartError`, `KafkaStorageError`, `MetadataRefused` or `OSError`.
    """

    health: Health

    async def open(self) -> EngineParts:
        """Lock and validate the stored data and load the metadata, without modifying either."""

    def advertise(self, listener_name: str, host: str, port: int) -> None:
        """Set the address that clients of a listener are given for this broker."""

    async def activate(self, listeners: Sequence[ListenerImage]) -> None:
        """Format or recover the stored data, and register the broker with these listeners."""

    def start_background_tasks(self, guard: Callable[[], RetentionGuard]) -> None:
        """Start retention, compaction and checkpoints. Called once the broker has loaded its topics."""

    def observe_durations(self, observer_for: ObserverFactory) -> None:
        """Report the duration in seconds of each of this engine's storage operations to its observer."""

    def cap_usage(self) -> CapUsage | None:
        """Return the figures of the cap on the logs' total size, if there is one."""

    def backup_status(self) -> BackupStatus | None:
        """Return the figures of `ottla backup create`, if this broker answers it."""

    def jafka_logs(self) -> ByteLogs:
        """Return the logs that Jafka listeners serve. Raises `StartError` if the engine does not support them."""

    def resign_coordinators(self, broker: Broker) -> None:
        """Record what the next leader of the coordinators needs. Called at shutdown, before their shards unload."""

    async def close(self) -> None:
        """Make all data durable and release it. Also called after any failed startup step."""
