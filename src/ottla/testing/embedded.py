"""`EmbeddedBroker`: the object behind the pytest fixtures and `ottla run`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final, Self

from ottla.client.consumer.records import ConsumerRecord
from ottla.model import TopicPartition
from ottla.records.record import Record
from ottla.testing import coordinators, topics
from ottla.testing.arguments import check_seconds, parse_config, to_bytes, to_properties
from ottla.testing.client_config import client_config, create_credentials
from ottla.testing.cluster import TEST_SETTINGS
from ottla.testing.host import BrokerHost
from ottla.testing.injector import FaultInjector
from ottla.testing.report import format_report
from ottla.testing.snapshot import Snapshot, read_files, replace_files
from ottla.testing.waiting import Wait, has_no_lag, has_records, is_stable

if TYPE_CHECKING:
    from ottla.security.development import DevelopmentSetup

TIMEOUT_SECONDS: Final = 10.0

DEFAULT_SETTINGS: Final[Mapping[str, object]] = {
    **TEST_SETTINGS,
    "ottla.journal.bytes": 0,  # it only saves syncs, which the scratch disk skips
    # Groups form and rebalance quickly.
    "group.streams.initial.rebalance.delay.ms": 0,
    **{
        f"group.{kind}.{name}.interval.ms": milliseconds
        for kind in ("consumer", "share", "streams")
        for name, milliseconds in (("heartbeat", 100), ("min.heartbeat", 1), ("assignment", 0))
    },
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    # A short `advance` reaches the next check, and a long one does not break live clients.
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 100,
    "offsets.retention.check.interval.ms": 1000,
    "transactional.id.expiration.ms": 2**31 - 1,
    "connections.max.idle.ms": -1,
}


class EmbeddedBroker:
    """A broker on a background thread, with a free port and a temporary directory.

    Use it with `with` or `async with`, or call `start` and `close`. Its methods may be called from any thread. They
    send no requests, so request faults, ACLs and quotas do not apply to them. Those that need the broker's state raise
    `RuntimeError` while it is stopped.

    Args:
        settings: Broker settings as strings, numbers, booleans, paths or lists. None selects the production default.
        secure: Require TLS and SASL with generated credentials, and enforce ACLs. See `client_config`.

    Attributes:
        faults: Injects errors, delays, disconnects and other faults.
    """

    def __init__(self, settings: Mapping[str, object] | None = None, *, secure: bool = False) -> None:
        self._settings = dict(settings or {})
        self._is_secure = secure
        self._owns_data = not any(self._settings.get(name) for name in ("log.dirs", "log.dir", "metadata.log.dir"))
        self._host = BrokerHost()
        self._scratch: TemporaryDirectory[str] | None = None
        self._credentials: DevelopmentSetup | None = None
        self._properties: dict[str, str] = {}
        self.faults: FaultInjector = FaultInjector(self._host)

    def __repr__(self) -> str:
        return f"<EmbeddedBroker {self._host.address if self._host.is_running else 'stopped'}>"

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exception: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self.start()

    async def __aexit__(self, *exception: object) -> None:
        self.close()

    # -- connecting --

    @property
    def address(self) -> str:
        """The `host:port` for `bootstrap.servers`. It stays the same across restarts and resets."""
        self._check_started()
        return self._host.address

    @property
    def directory(self) -> Path:
        """The first log directory."""
        self._check_started()
        return Path(parse_config(self._properties).log_dirs[0])

    def client_config(self, library: str = "confluent-kafka") -> dict[str, Any]:
        """Return a client's connection settings, with the super user's credentials if the broker is secure.

        Args:
            library: `confluent-kafka`, `librdkafka` or `java` for properties; `aiokafka`, `kafka-python` or `ottla`
                for keyword arguments.

        Returns:
            A new dictionary.

        Raises:
            ValueError: The library is unknown.
        """
        return client_config(library, self.address, self._credentials)

    def _check_started(self) -> None:
        if not self._host.address:
            raise RuntimeError("the broker has not started; use it in a `with` block or call start()")

    # -- life cycle --

    def start(self) -> Self:
        """Start the broker, or resume it after `stop`. Does nothing if it is running.

        Returns:
            This broker, ready for clients.

        Raises:
            ConfigError: A setting is unknown or invalid.
            StartError: A port or directory cannot be used.
        """
        with self._host.lock:
            if self._scratch is None:
                self._scratch = TemporaryDirectory(prefix="ottla-test-")
                try:
                    self._configure(Path(self._scratch.name))
                    self._host.start(self._properties)
                except BaseException:
                    self.close()
                    raise
            elif not self._host.is_running:
                self._host.start(self._properties)
        return self

    def _configure(self, scratch: Path) -> None:
        settings = dict(DEFAULT_SETTINGS)
        if self._is_secure:
            self._credentials = create_credentials(scratch / "security")
            settings |= self._credentials.server
        settings |= self._settings
        if not settings.get("log.dirs") and not settings.get("log.dir"):
            settings["log.dirs"] = scratch / "data"
        self._properties = to_properties(settings)

    def stop(self, *, crash: bool = False) -> None:
        """Begin an outage that lasts until `start`. The address, data and faults are kept.

        Args:
            crash: Drop all connections and skip the clean shutdown, like `kill -9`. The next start runs recovery.
        """
        self._host.stop(crash=crash)

    def restart(self, *, crash: bool = False) -> None:
        """Stop and start the broker, with the same address, data, clock and faults.

        Args:
            crash: As for `stop`.

        Raises:
            StartError: The broker cannot start again.
        """
        with self._host.lock:
            self.stop(crash=crash)
            self.start()

    def close(self) -> None:
        """Stop the broker and delete its temporary files. A directory given in `log.dirs` is kept."""
        with self._host.lock:
            try:
                self.stop(crash=self._owns_data)  # data that is about to be deleted needs no clean shutdown
            finally:
                self._host.release_ports()
                if self._scratch is not None:
                    self._scratch.cleanup()
                    self._scratch = None

    def snapshot(self) -> Snapshot:
        """Copy all stored state and the clock. This restarts the broker.

        Returns:
            The copy, held in memory, for `restore`.

        Raises:
            RuntimeError: The broker uses a directory given in its settings.
        """
        with self._host.lock:
            directory = self._temporary_data()
            self.stop()
            snapshot = Snapshot(read_files(directory), self._host.clock.offset_seconds)
            self.start()
            return snapshot

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all state with a snapshot and remove all faults. Create new clients afterwards.

        Args:
            snapshot: A snapshot of this or another broker.

        Raises:
            RuntimeError: The broker uses a directory given in its settings, which is never deleted.
        """
        with self._host.lock:
            directory, files = self._temporary_data(), snapshot.files
            self.stop(crash=True)
            replace_files(directory, files)
            self._host.clock.offset_seconds = snapshot.advanced_seconds
            self._host.error_log.clear()
            self.faults.clear()
            self.start()

    def reset(self) -> None:
        """Delete all state, remove all faults and return to the real time. Create new clients afterwards.

        Raises:
            RuntimeError: The broker uses a directory given in its settings, which is never deleted.
        """
        self.restore(Snapshot())

    def _temporary_data(self) -> Path:
        if not self._owns_data:
            raise RuntimeError("snapshot, restore and reset need a temporary directory; remove the log.dirs setting")
        return self.directory

    # -- time --

    @property
    def now_ms(self) -> int:
        """The broker's time in epoch milliseconds: the real time plus all advances."""
        return self._host.clock.wall_ms()

    def advance(self, seconds: float) -> None:
        """Jump forward in time, and return once retention, compaction and all timeouts have been applied.

        Time then continues to run. Records that clients stamp with the real time are moved forward by the same amount.

        Args:
            seconds: The length of the jump.

        Raises:
            ValueError: It is negative or longer than 100 years.
        """
        check_seconds("seconds", seconds)
        self._host.advance(seconds)

    # -- data --

    def create_topic(
        self, name: str, partitions: int | None = None, *, configs: Mapping[str, object] | None = None
    ) -> None:
        """Create a topic.

        Args:
            name: The topic's name.
            partitions: The number of partitions; by default `num.partitions`, which is 1.
            configs: Topic settings, such as `{"retention.ms": 60_000}`.

        Raises:
            ConfigError: A setting is unknown.
            KafkaError: The topic exists, or an argument is invalid.
        """
        properties = to_properties(configs or {})
        self._host.run(lambda broker: topics.create_topic(broker, name, partitions, properties))

    def topics(self) -> list[str]:
        """List the topics.

        Returns:
            Their sorted names, without internal topics.
        """
        return self._host.call(topics.user_topics)

    def produce(
        self,
        topic: str,
        value: bytes | str | None,
        *,
        key: bytes | str | None = None,
        partition: int | None = None,
        headers: Mapping[str, bytes | str | None] | Iterable[tuple[str, bytes | str | None]] = (),
        timestamp_ms: int | None = None,
    ) -> ConsumerRecord:
        """Append one record. Text is encoded as UTF-8.

        Args:
            topic: The topic, which is created if `auto.create.topics.enable` allows it.
            value: The value, or None for a tombstone.
            key: The key.
            partition: By default the key's partition under the Java client's partitioner, or 0 without a key.
            headers: A mapping or pairs.
            timestamp_ms: The timestamp; by default `now_ms`.

        Returns:
            The stored record, with its partition and offset.

        Raises:
            TypeError: The value, key or a header is neither text nor bytes.
            KafkaError: The partition does not exist or rejects the record.
        """
        pairs = headers.items() if isinstance(headers, Mapping) else headers
        record = Record(
            0,
            self.now_ms if timestamp_ms is None else timestamp_ms,
            to_bytes("key", key),
            to_bytes("value", value),
            tuple((name, to_bytes(f"header {name!r}", content)) for name, content in pairs),
        )
        return self._host.run(lambda broker: topics.append(broker, topic, partition, record))

    def records(self, topic: str, *, partition: int | None = None, uncommitted: bool = False) -> list[ConsumerRecord]:
        """Read a topic from its beginning.

        Args:
            topic: The topic.
            partition: Only this partition.
            uncommitted: Include the records of open and aborted transactions.

        Returns:
            The records, ordered by partition and then by offset.

        Raises:
            UnknownTopicOrPartition: The topic or partition does not exist.
        """
        return self._host.call(lambda broker: topics.read_topic(broker, topic, partition, uncommitted=uncommitted))

    def lag(self, group: str, topic: str | None = None) -> dict[TopicPartition, int]:
        """Count the committed records after a group's committed offsets, or those a share group has not finished.

        Args:
            group: The group id.
            topic: Only this topic; by default those that the group subscribes to or has offsets for.

        Returns:
            The count for each partition. All records count where the group has no offset.

        Raises:
            KafkaError: The group or topic does not exist.
        """
        return self._host.call(lambda broker: coordinators.lag(broker, group, topic))

    def report(self) -> str:
        """Describe the broker, as pytest does for a failed test.

        Returns:
            Text that lists the topics, the groups with their lag, the faults and the last error responses.
        """
        return format_report(self._host, self.faults)

    # -- waiting --

    def wait_for_records(
        self, topic: str, count: int = 1, *, partition: int | None = None, timeout: float = TIMEOUT_SECONDS
    ) -> list[ConsumerRecord]:
        """Wait until a topic has at least `count` committed records.

        Args:
            topic: The topic, which need not exist yet.
            count: The minimum number of records.
            partition: Only this partition.
            timeout: The limit in seconds of real time.

        Returns:
            All its records, as from `records`, so that unexpected duplicates show.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        return Wait(self._host, has_records(topic, count, partition), timeout).block()

    async def wait_for_records_async(
        self, topic: str, count: int = 1, *, partition: int | None = None, timeout: float = TIMEOUT_SECONDS
    ) -> list[ConsumerRecord]:
        """As `wait_for_records`, but lets the test's other tasks run.

        Args:
            topic: The topic, which need not exist yet.
            count: The minimum number of records.
            partition: Only this partition.
            timeout: The limit in seconds of real time.

        Returns:
            All its records, as from `records`, so that unexpected duplicates show.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        return await Wait(self._host, has_records(topic, count, partition), timeout).suspend()

    def wait_for_stable_group(
        self, group: str, members: int | None = None, *, timeout: float = TIMEOUT_SECONDS
    ) -> list[str]:
        """Wait until a group has finished rebalancing.

        Args:
            group: The group id.
            members: The exact number of members; by default at least one.
            timeout: The limit in seconds of real time.

        Returns:
            The member ids.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        return Wait(self._host, is_stable(group, members), timeout).block()

    async def wait_for_stable_group_async(
        self, group: str, members: int | None = None, *, timeout: float = TIMEOUT_SECONDS
    ) -> list[str]:
        """As `wait_for_stable_group`, but lets the test's other tasks run.

        Args:
            group: The group id.
            members: The exact number of members; by default at least one.
            timeout: The limit in seconds of real time.

        Returns:
            The member ids.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        return await Wait(self._host, is_stable(group, members), timeout).suspend()

    def wait_for_zero_lag(self, group: str, topic: str | None = None, *, timeout: float = TIMEOUT_SECONDS) -> None:
        """Wait until a group has committed an offset after every record.

        Args:
            group: The group id.
            topic: Only this topic; by default as for `lag`.
            timeout: The limit in seconds of real time.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        Wait(self._host, has_no_lag(group, topic), timeout).block()

    async def wait_for_zero_lag_async(
        self, group: str, topic: str | None = None, *, timeout: float = TIMEOUT_SECONDS
    ) -> None:
        """As `wait_for_zero_lag`, but lets the test's other tasks run.

        Args:
            group: The group id.
            topic: Only this topic; by default as for `lag`.
            timeout: The limit in seconds of real time.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        await Wait(self._host, has_no_lag(group, topic), timeout).suspend()
