"""`EmbeddedBroker`: the object behind the pytest fixtures."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from os import urandom
from pathlib import Path
from typing import Annotated, Any, Final, Self, cast

from ottla.client.arguments.forms import HeadersLike
from ottla.client.arguments.validation import checked_arguments
from ottla.client.consumer.records import ConsumerRecord
from ottla.common.clock import real_monotonic
from ottla.common.config.values import ConfigError
from ottla.model import TopicPartition
from ottla.testing.arguments import (
    NonNegativeInt,
    Seconds,
    Settings,
    to_bytes,
    to_headers,
    to_properties,
    to_seconds,
    to_versions,
    unchecked,
)
from ottla.testing.client_config import LibraryName, client_config, registry_config
from ottla.testing.disturbance_names import parse_disturbances
from ottla.testing.injector import FaultInjector
from ottla.testing.options import MAX_BROKERS, Location, Options
from ottla.testing.process.parent import ProcessEnded, RemoteBroker
from ottla.testing.process.surroundings import Surroundings
from ottla.testing.received import ReceivedRequest
from ottla.testing.serializing import deserialize, serialize
from ottla.testing.snapshot import Snapshot
from ottla.testing.suite import Participant
from ottla.testing.waiting import NoPositions, Wait
from ottla.testing.warn import warn_without_failing
lazy from ottla.client.registry.client import note_reset
lazy from ottla.client.serializers import Deserializer, PreparedDeserializer, PreparedSerializer, Serializer
lazy from ottla.testing.backend.service import BrokerService

TIMEOUT_SECONDS: Final = 10.0
POSITION_SECONDS: Final = 2.0
"""How long a stable group may take to find its positions. A member that does not poll never does."""

_PASSWORD: Final = urandom(16).hex()
"""One per process, because a snapshot carries its SCRAM users to other brokers."""

started_addresses: Final[set[str]] = set()
"""The addresses of this process's test brokers and of their registries, which a variable of `ottla_env` may name."""


@checked_arguments
class EmbeddedBroker:
    """A broker with a free port and a temporary directory, in a child process that all such brokers share.

    Use it with `with` or `async with`, or call `start` and `close`. Its methods may be called from any thread. They
    send no requests, so request faults, ACLs and quotas do not apply to them. Those that need the broker's state raise
    `RuntimeError` while it is stopped.

    Args:
        settings: Broker settings as strings, numbers, booleans, paths or lists. None selects the production default.
            A setting that has no effect on a test broker causes a `UserWarning`.
        secure: Require TLS and SASL with generated credentials, and enforce ACLs. See `client_config`.
        brokers: The number of nodes, at most 32. Each has its own id and port, and all share one store.
        kafka_version: Offer only the API versions of this Kafka release, from `"2.1"`.
        max_versions: The highest version of individual APIs, such as `{"Produce": 7}`. None hides an API.
        disturb: The disturbances: `"all"`, `"none"`, or `"lost-ack"` and `"lost-commit"` in a list or with commas.
            By default there are none, unless pytest's `--ottla-disturb` or the test's marker chooses some.

    Attributes:
        faults: Injects errors, delays, disconnects and other faults.
    """

    def __init__(
        self,
        settings: Settings | None = None,
        *,
        secure: bool = False,
        brokers: int = 1,
        kafka_version: str | None = None,
        max_versions: Annotated[Mapping[str, int | None] | None, to_versions] = None,
        disturb: Annotated[str | Collection[str] | None, unchecked] = "inherit",
    ) -> None:
        self._settings = settings or {}
        misplaced = self._settings.keys() & {"secure", "brokers", "kafka_version", "max_versions", "disturb"}
        if misplaced:
            name = min(misplaced)
            raise ConfigError(f"{name!r} is not a broker setting; pass {name}={self._settings[name]!r} as an argument")
        self._options = Options(_PASSWORD if secure else None, brokers, kafka_version, max_versions or {})
        if not 1 <= brokers <= MAX_BROKERS:
            raise ValueError(f"brokers is {brokers}; expected 1 to {MAX_BROKERS}")
        remote = RemoteBroker(self._options)
        self._process = remote.process
        self._service = cast("BrokerService", remote)
        self._location: Location | None = None
        self._registry_url: str | None = None
        self._participant = Participant(self._service, None if disturb == "inherit" else parse_disturbances(disturb))
        self.faults: FaultInjector = FaultInjector(self._service, self._participant.unread_faults)

    def __repr__(self) -> str:
        with suppress(ProcessEnded):
            if self._location is not None and self._service.is_running():
                return f"<EmbeddedBroker {self.address}>"
        return "<EmbeddedBroker stopped>"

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
        """The value for `bootstrap.servers`: each node's `host:port`, with commas. Restarts and resets keep it."""
        return self._started().address

    @property
    def nodes(self) -> dict[int, str]:
        """The `host:port` of each node id, including stopped nodes."""
        return dict(self._started().nodes)

    @property
    def directory(self) -> Path:
        """The first log directory."""
        return Path(self._started().directory)

    def client_config(self, library: LibraryName = "confluent-kafka") -> dict[str, Any]:
        """Return a client's connection settings, with the super user's credentials if the broker is secure.

        Args:
            library: `confluent-kafka`, `librdkafka` or `java` for properties; `aiokafka`, `kafka-python` or `ottla`
                for keyword arguments.

        Returns:
            A new dictionary.

        Raises:
            ValueError: The library is unknown.
        """
        return client_config(library, self._started())

    @property
    def registry_url(self) -> str:
        """The URL of a schema registry for this broker, which starts on first use and needs the `schemas` extra.

        Restarts and resets keep the URL. The schemas are part of the broker's state, so they follow `reset`, `snapshot`
        and `restore`. Request faults do not affect the registry.
        """
        self._registry_url = self._service.registry_url()
        started_addresses.add(self._registry_url)
        return self._registry_url

    def registry_config(self) -> dict[str, str]:
        """Return the settings of confluent-kafka's `SchemaRegistryClient`.

        Returns:
            A new dictionary with `url`, and the super user's credentials if the broker is secure.
        """
        return registry_config(self.registry_url, self._started())

    def _started(self) -> Location:
        if self._location is None:
            raise RuntimeError("the broker has not started; use it in a `with` block or call start()")
        return self._location

    # -- life cycle --

    def start(self) -> Self:
        """Start the broker, or resume it after `stop`. Does nothing if it is running.

        Returns:
            This broker, ready for clients.

        Raises:
            ConfigError: A setting is unknown or invalid, or would make a secure broker insecure.
            StartError: A port or directory cannot be used.
        """
        is_first_start = self._location is None
        self._participant.open(self)
        self._location = self._service.start(self._overrides(), Surroundings.capture())
        started_addresses.add(self._location.address)
        if is_first_start:
            for warning in self._location.warnings:
                warn_without_failing(UserWarning(warning))
        return self

    def _overrides(self) -> dict[str, str | None]:
        return {**dict.fromkeys(self._settings), **to_properties(self._settings)}

    def stop(self, *, crash: bool = False) -> None:
        """Begin an outage that lasts until `start`. The address, data and faults are kept.

        Args:
            crash: Drop all connections and skip the clean shutdown, like `kill -9`. The next start runs recovery.
        """
        self._service.stop(crash)

    def restart(self, *, crash: bool = False) -> None:
        """Stop and start the broker, with the same address, data, clock and faults.

        Args:
            crash: As for `stop`.

        Raises:
            StartError: The broker cannot start again.
        """
        self._location = self._service.restart(crash, self._overrides(), Surroundings.capture())

    def close(self) -> None:
        """Stop the broker and delete its temporary files. A directory given in `log.dirs` is kept."""
        if self._process.is_inherited:  # a fork must not end its parent's broker
            return
        with suppress(ProcessEnded):
            self._service.close()
        self._participant.close()

    def snapshot(self) -> Snapshot:
        """Copy all stored state and the clock. This restarts the broker.

        Returns:
            The copy, held in memory, for `restore`.

        Raises:
            RuntimeError: The broker uses a directory given in its settings.
        """
        files, seconds, skews_ms = self._service.snapshot()
        paths = {Path(name): content for name, content in files.items()}
        return Snapshot(paths, seconds, self._options.brokers, skews_ms)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all state with a snapshot and remove all faults. Create new consumers afterwards.

        Args:
            snapshot: A snapshot of this or another broker.

        Raises:
            RuntimeError: The broker uses a directory given in its settings, which is never deleted.
            ValueError: The snapshot is of a broker with more nodes.
        """
        to_seconds("advanced_seconds", snapshot.advanced_seconds, maximum=2**53)
        if snapshot.brokers > self._options.brokers:
            raise ValueError(f"the snapshot has {snapshot.brokers} nodes; restore it with brokers={snapshot.brokers}")
        files = {str(path): to_bytes(f"files[{path}]", content) for path, content in snapshot.files.items()}
        self._service.restore(files, snapshot.advanced_seconds, snapshot.skews_ms)
        if self._registry_url is not None:
            note_reset(self._registry_url)

    def reset(self) -> None:
        """Delete all state, remove all faults and return to the real time. Create new consumers afterwards.

        Idle connections without TLS or SASL stay open, as they do in `restore`, so a producer need not reconnect.

        Raises:
            RuntimeError: The broker uses a directory given in its settings, which is never deleted.
        """
        self.restore(Snapshot())

    # -- time --

    @property
    def now_ms(self) -> int:
        """The broker's time in epoch milliseconds: the real time plus all advances."""
        return self._service.now_ms()

    def advance(self, seconds: Seconds) -> None:
        """Jump forward in time, and return once retention, compaction and all timeouts have been applied.

        Time then continues to run. Records that clients stamp with the real time are moved forward by the same amount.

        Args:
            seconds: The length of the jump.

        Raises:
            ValueError: It is negative or longer than 100 years.
        """
        self._service.advance(seconds)

    # -- data --

    def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        *,
        configs: Settings | None = None,
        replication_factor: int | None = None,
    ) -> None:
        """Create a topic.

        Args:
            name: The topic's name.
            partitions: The number of partitions; by default `num.partitions`, which is 1.
            configs: Topic settings, such as `{"retention.ms": 60_000}`.
            replication_factor: At most the number of nodes; by default `default.replication.factor`, which is 1.

        Raises:
            ConfigError: A setting is unknown.
            KafkaError: The topic exists, or an argument is invalid.
        """
        self._service.create_topic(name, partitions, replication_factor, to_properties(configs or {}))

    def topics(self) -> list[str]:
        """List the topics.

        Returns:
            Their sorted names, without internal topics.
        """
        return self._service.topics()

    def produce(
        self,
        topic: str,
        value: bytes | str | Any | None,
        *,
        key: bytes | str | Any | None = None,
        partition: int | None = None,
        headers: Annotated[HeadersLike | None, to_headers] = (),
        timestamp_ms: int | None = None,
        key_serializer: Serializer | PreparedSerializer | None = None,
        value_serializer: Serializer | PreparedSerializer | None = None,
    ) -> ConsumerRecord:
        """Append one record. Text is encoded as UTF-8.

        Args:
            topic: The topic, which is created if `auto.create.topics.enable` allows it.
            value: The value, or None for a tombstone.
            key: The key.
            partition: By default the key's partition under the Java client's partitioner, or 0 without a key.
            headers: A mapping or pairs.
            timestamp_ms: The timestamp; by default `now_ms`.
            key_serializer: A function, or a `RegistrySerializer`, as for a producer.
            value_serializer: The same for the value.

        Returns:
            The stored record, with its partition and offset. Its key and value are bytes.

        Raises:
            TypeError: A header, or a key or value without a serializer, is neither text nor bytes.
            KafkaError: The partition does not exist or rejects the record.
        """
        key = serialize(key_serializer, topic, key, is_key=True)
        value = serialize(value_serializer, topic, value, is_key=False)
        return self._service.produce(topic, partition, timestamp_ms, key, value, headers)

    def records(
        self,
        topic: str,
        *,
        partition: int | None = None,
        uncommitted: bool = False,
        key_deserializer: Deserializer | PreparedDeserializer | None = None,
        value_deserializer: Deserializer | PreparedDeserializer | None = None,
    ) -> list[ConsumerRecord]:
        """Read a topic from its beginning.

        Args:
            topic: The topic.
            partition: Only this partition.
            uncommitted: Include the records of open and aborted transactions.
            key_deserializer: A function, or a `RegistryDeserializer`, as for a consumer.
            value_deserializer: The same for values.

        Returns:
            The records, ordered by partition and then by offset.

        Raises:
            UnknownTopicOrPartition: The topic or partition does not exist.
        """
        return deserialize(self._service.records(topic, partition, uncommitted), key_deserializer, value_deserializer)

    def lag(self, group: str, topic: str | None = None) -> dict[TopicPartition, int]:
        """Count the committed records after a group's committed offsets, or those a share group has not finished.

        Records also count while an earlier transaction that is still open hides them from consumers.

        Args:
            group: The group id.
            topic: Only this topic; by default those that the group subscribes to or has offsets for. A group without
                members keeps its last subscription.

        Returns:
            The count for each partition. All records count where the group has no offset.

        Raises:
            KafkaError: The group or topic does not exist.
        """
        return self._service.lag(group, topic)

    def report(self) -> str:
        """Describe the broker, as pytest does for a failed test.

        Returns:
            Text that lists the topics, the groups with their lag, what each consumer has fetched and committed, the
            faults and disturbances, and the last refused logins, closed connections, error responses and warnings.
        """
        try:
            return self._service.report()
        except ProcessEnded as error:
            return f"unavailable: {error}"

    # -- requests --

    def requests(
        self,
        api: str = "*",
        *,
        topic: str | None = None,
        partition: NonNegativeInt | None = None,
        client_id: str | None = None,
        node_id: int | None = None,
    ) -> list[ReceivedRequest]:
        """List the requests that clients sent after authenticating, including those that a fault affected.

        Args:
            api: Kafka's name for the API, or `"*"` for all.
            topic: Only requests for this topic.
            partition: Only requests for this partition number.
            client_id: Only requests of this client.
            node_id: Only requests to this node.

        Returns:
            The requests in order of arrival. The last 10,000 of each API are kept, also across restarts.

        Raises:
            ValueError: The API or node is unknown, or the API has no topics or partitions to select.
        """
        return self._service.requests(api, topic, partition, client_id, node_id)

    def clear_requests(self) -> None:
        """Empty the request log, as `reset` and `restore` do."""
        self._service.clear_requests()

    # -- nodes --

    def leader(self, topic: str, partition: int = 0) -> int:
        """Find a partition's leader.

        Args:
            topic: The topic.
            partition: The partition number.

        Returns:
            Its node id.

        Raises:
            UnknownTopicOrPartition: The topic or partition does not exist.
        """
        return self._service.leader(topic, partition)

    def move_leader(self, topic: str, partition: int = 0, to: int | None = None) -> int:
        """Elect another leader, in a new leader epoch. The previous one responds with NOT_LEADER_OR_FOLLOWER.

        Args:
            topic: The topic.
            partition: The partition number.
            to: The node id; by default the next running one, preferably a replica. Any other node becomes a replica
                in place of the previous leader.

        Returns:
            The new leader's node id.

        Raises:
            RuntimeError: The broker has only one node.
            UnknownTopicOrPartition: The topic or partition does not exist.
            ValueError: The node is unknown or stopped.
        """
        return self._service.move_leader(topic, partition, to)

    def coordinator(self, group: str | None = None, *, transactional_id: str | None = None) -> int:
        """Find the coordinator of a group or a transactional id, which need not exist yet.

        Args:
            group: The group id.
            transactional_id: A producer's `transactional.id`, instead of `group`.

        Returns:
            Its node id.
        """
        return self._service.coordinator(*_coordinator_key(group, transactional_id))

    def move_coordinator(
        self, group: str | None = None, to: int | None = None, *, transactional_id: str | None = None
    ) -> int:
        """Move a group or a transactional id, with its state. The previous node responds with NOT_COORDINATOR.

        Args:
            group: The group id.
            to: The node id; by default the next running one.
            transactional_id: A producer's `transactional.id`, instead of `group`.

        Returns:
            The new coordinator's node id.

        Raises:
            RuntimeError: The broker has only one node.
            ValueError: The node is unknown or stopped.
        """
        return self._service.move_coordinator(*_coordinator_key(group, transactional_id), to)

    def stop_node(self, node_id: int) -> None:
        """Close a node's connections and refuse new ones. The other nodes take over its partitions and groups.

        Args:
            node_id: A key of `nodes`.

        Raises:
            RuntimeError: The broker has only one node.
            ValueError: The node is unknown, or the last one that runs.
        """
        self._service.stop_node(node_id)

    def start_node(self, node_id: int) -> None:
        """Start a stopped node on its previous port. It rejoins the in-sync replicas, but no leader moves back.

        Args:
            node_id: A key of `nodes`.

        Raises:
            RuntimeError: The broker has only one node.
            ValueError: The node is unknown.
        """
        self._service.start_node(node_id)

    # -- waiting --

    def wait_for_records(
        self,
        topic: str,
        count: NonNegativeInt = 1,
        *,
        partition: int | None = None,
        timeout: Seconds = TIMEOUT_SECONDS,
        key_deserializer: Deserializer | PreparedDeserializer | None = None,
        value_deserializer: Deserializer | PreparedDeserializer | None = None,
    ) -> list[ConsumerRecord]:
        """Wait until a topic has at least `count` committed records.

        Args:
            topic: The topic, which need not exist yet.
            count: The minimum number of records.
            partition: Only this partition.
            timeout: The limit in seconds of real time.
            key_deserializer: As for `records`.
            value_deserializer: The same for values.

        Returns:
            All its records, as from `records`, so that unexpected duplicates show.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        records = self._records_wait(topic, count, partition, timeout).block()
        return deserialize(records, key_deserializer, value_deserializer)

    async def wait_for_records_async(
        self,
        topic: str,
        count: NonNegativeInt = 1,
        *,
        partition: int | None = None,
        timeout: Seconds = TIMEOUT_SECONDS,
        key_deserializer: Deserializer | PreparedDeserializer | None = None,
        value_deserializer: Deserializer | PreparedDeserializer | None = None,
    ) -> list[ConsumerRecord]:
        """As `wait_for_records`, but lets the test's other tasks run.

        Args:
            topic: The topic, which need not exist yet.
            count: The minimum number of records.
            partition: Only this partition.
            timeout: The limit in seconds of real time.
            key_deserializer: As for `records`.
            value_deserializer: The same for values.

        Returns:
            All its records, as from `records`, so that unexpected duplicates show.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        records = await self._records_wait(topic, count, partition, timeout).suspend(self._process)
        return deserialize(records, key_deserializer, value_deserializer)

    def wait_for_stable_group(
        self, group: str, members: NonNegativeInt | None = None, *, timeout: Seconds = TIMEOUT_SECONDS
    ) -> list[str]:
        """Wait until a group has finished rebalancing and will receive the next record.

        Members get two seconds to find their positions. One that takes longer, perhaps because it does not poll yet,
        is later given the offset that is the latest now. The patterns of KIP-848 members cover new topics too. A
        classic member matches its pattern itself, so the wait covers only the topics that the member has found.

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
        return self._group_wait(group, members, timeout).block()

    async def wait_for_stable_group_async(
        self, group: str, members: NonNegativeInt | None = None, *, timeout: Seconds = TIMEOUT_SECONDS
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
        return await self._group_wait(group, members, timeout).suspend(self._process)

    def wait_for_zero_lag(self, group: str, topic: str | None = None, *, timeout: Seconds = TIMEOUT_SECONDS) -> None:
        """Wait until a group has committed an offset after every record.

        Args:
            group: The group id.
            topic: Only this topic; by default as for `lag`.
            timeout: The limit in seconds of real time.

        Raises:
            WaitTimeout: The time ran out.
        """
        __tracebackhide__ = True
        self._lag_wait(group, topic, timeout).block()

    async def wait_for_zero_lag_async(
        self, group: str, topic: str | None = None, *, timeout: Seconds = TIMEOUT_SECONDS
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
        await self._lag_wait(group, topic, timeout).suspend(self._process)

    def _records_wait(
        self, topic: str, count: int, partition: int | None, timeout: float
    ) -> Wait[list[ConsumerRecord]]:
        where = repr(topic) if partition is None else f"{topic!r} partition {partition}"
        check = partial(self._service.check_records, topic, count, partition)
        return Wait(self, self._participant.is_disturbed, f"{count} record(s) in {where}", check, timeout)

    def _group_wait(self, group: str, members: int | None, timeout: float) -> Wait[list[str]]:
        expected = f"group {group!r} to be stable" + ("" if members is None else f" with {members} member(s)")
        patience_ends = real_monotonic() + timeout

        def check() -> list[str]:
            nonlocal patience_ends
            try:
                return self._service.check_stable(group, members, real_monotonic() < patience_ends)
            except NoPositions:
                patience_ends = min(patience_ends, real_monotonic() + POSITION_SECONDS)
                raise

        return Wait(self, self._participant.is_disturbed, expected, check, timeout)

    def _lag_wait(self, group: str, topic: str | None, timeout: float) -> Wait[None]:
        check = partial(self._service.check_no_lag, group, topic)
        return Wait(self, self._participant.is_disturbed, f"group {group!r} to have no lag", check, timeout)


def _coordinator_key(group: str | None, transactional_id: str | None) -> tuple[str, bool]:
    if (group is None) == (transactional_id is None):
        raise TypeError("expected either group or transactional_id")
    return group or transactional_id or "", group is None
