"""`BrokerService`: what `EmbeddedBroker` and `ottla run` can do with a broker, in the broker's own process."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from ottla.client.consumer.records import ConsumerRecord
from ottla.common.config.values import ConfigError
from ottla.common.protocol.apis import ApiKey
from ottla.common.records.record import Record
from ottla.common.schemas.extra import require_extra
from ottla.common.system.system import IS_WINDOWS
from ottla.model import TopicPartition
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.testing.arguments import to_properties
from ottla.testing.backend import conditions, coordinators, topics
from ottla.testing.backend.addresses import certificate_aliases
from ottla.testing.backend.api_names import find_selectable_api
from ottla.testing.backend.clock_skew import ReadTime
from ottla.testing.backend.config import setting_warnings, with_plain_login
from ottla.testing.backend.host import BrokerHost
from ottla.testing.backend.lag import lag
from ottla.testing.backend.nodes.topology import CoordinatorKey
from ottla.testing.backend.report import describe_clients, format_report
from ottla.testing.backend.settings import DEFAULT_SETTINGS
from ottla.testing.faults.fault import Effect, Fault, RequestFilter
from ottla.testing.faults.requests import RequestFaults, Rule
from ottla.testing.faults.targets import Selector
from ottla.testing.options import Location, Login, Options
from ottla.testing.process.surroundings import Surroundings
from ottla.testing.received import ReceivedRequest
from ottla.testing.snapshot import Files, read_files, replace_files
lazy from ottla.common.security.development import create_setup
lazy from ottla.testing.backend.registry import RegistryHost

_DIRECTORY_SETTINGS: Final = ("log.dirs", "log.dir", "metadata.log.dir")


class BrokerService:
    """Any thread may call it. Arguments are positional, and they and the results can be pickled.

    `EmbeddedBroker` and `FaultInjector` document the methods, and have checked the types of their arguments.
    """

    def __init__(self, options: Options, read_test_time: ReadTime | None = None, scratch_in: str | None = None) -> None:
        """`read_test_time` is None for `ottla run`, which has no test to follow or to read the request log.

        `scratch_in` is the directory for temporary files, if not the system's.
        """
        self._options = options
        self._host = BrokerHost(options, read_test_time)
        self._owns_data = True
        self._scratch_in = scratch_in
        self._scratch: TemporaryDirectory[str] | None = None
        self._login: Login | None = None
        self._properties: dict[str, str] = {}
        self._request_faults = RequestFaults(self._host.topology.node_of)
        self._faults: list[Fault] = []
        self._registry: RegistryHost | None = None

    # -- life cycle --

    def is_running(self) -> bool:
        return self._host.is_running

    def use_port(self, port: int) -> None:
        """Make the nodes listen at consecutive ports from this one. Call it before `start`."""
        self._host.fixed_ports = range(port, port + self._options.brokers)

    def start(self, settings: Mapping[str, str | None], surroundings: Surroundings | None = None) -> Location:
        with self._host.lock:
            if surroundings is not None:
                surroundings.adopt()
            if self._scratch is None:
                self._scratch = TemporaryDirectory(prefix="ottla-test-", dir=self._scratch_in)
                try:
                    self._configure(settings, Path(self._scratch.name))
                    self._host.start(self._properties)
                except BaseException:
                    self.close()
                    raise
            elif not self._host.is_running:
                self._host.start(self._properties)
            warnings = setting_warnings(self._host.server.config, settings, has_registry=True)
            return Location(self._host.addresses, self._host.directory, self._login, tuple(warnings))

    def _configure(self, overrides: Mapping[str, str | None], scratch: Path) -> None:
        self._owns_data = not any(map(overrides.get, _DIRECTORY_SETTINGS))
        if self._options.brokers > 1 and not self._owns_data:  # its metadata would name nodes that do not exist
            raise ConfigError("several brokers need a temporary directory; remove the log.dirs setting")
        settings = dict(DEFAULT_SETTINGS)
        if self._options.password is not None:
            aliases = certificate_aliases(overrides)
            setup = create_setup(scratch / "security", port=0, password=self._options.password, aliases=aliases)
            self._login = Login(setup.client, setup.librdkafka, setup.authority.certificate)
            settings |= setup.server
        settings |= overrides
        if self._login is not None and settings["authorizer.class.name"] is None:
            settings["authorizer.class.name"] = ""  # the set-up has super users, which need an explicit choice
        if not settings.get("log.dirs") and not settings.get("log.dir"):
            settings["log.dirs"] = scratch / "data"
        self._properties = to_properties(settings)
        if self._login is not None:
            self._properties = with_plain_login(self._properties, overrides, self._login)
        for name in self._properties.keys() & _DIRECTORY_SETTINGS:  # the working directory changes with each start
            paths = filter(None, map(str.strip, self._properties[name].split(",")))
            self._properties[name] = ",".join(str(Path(path).absolute()) for path in paths)

    def stop(self, crash: bool) -> None:
        self._host.stop(crash=crash)

    def restart(self, crash: bool, settings: Mapping[str, str | None], surroundings: Surroundings) -> Location:
        with self._host.lock:
            self.stop(crash)
            return self.start(settings, surroundings)

    def close(self) -> None:
        registry, self._registry = self._registry, None
        if registry is not None:
            registry.close()
        with self._host.lock:
            try:
                self.stop(crash=self._owns_data)  # data that is about to be deleted needs no clean shutdown
            finally:
                self._host.release_ports()
                if self._scratch is not None:
                    if IS_WINDOWS:  # where `cleanup` misses long paths. Elsewhere it also removes read-only ones
                        LocalFileSystem().remove_tree(self._scratch.name)
                    self._scratch.cleanup()
                    self._scratch = None

    def snapshot(self) -> tuple[Files, float, Mapping[TopicPartition, int]]:
        with self._host.lock:
            directory = self._temporary_data()
            self.stop(crash=False)
            files = read_files(directory)
            self._host.start(self._properties)
            return files, self._host.clock.offset_seconds, self._host.clock_skew.skews_ms.copy()

    def restore(self, files: Files, advanced_seconds: float, skews_ms: Mapping[TopicPartition, int]) -> None:
        with self._host.lock:
            directory = self._temporary_data()
            with self._host.keeping_connections():
                self.stop(crash=True)
                replace_files(directory, files)
                self._host.reset(advanced_seconds, skews_ms)
                self.clear_faults()
                if self._registry is not None:
                    self._registry.reset()
                self._host.start(self._properties)

    def _temporary_data(self) -> Path:
        if not self._owns_data:
            raise RuntimeError("snapshot, restore and reset need a temporary directory; remove the log.dirs setting")
        if self._scratch is None:
            raise RuntimeError("the broker has not started; use it in a `with` block or call start()")
        return Path(self._host.directory)

    def registry_url(self, port: int | None = None) -> str:
        """Start the registry unless it runs, by default on a free port. Raises `MissingExtra` and `StartError`."""
        with self._host.lock:
            if self._registry is None:
                require_extra()
                self._registry = RegistryHost(self._host, port)
            return self._registry.url

    # -- time --

    def now_ms(self) -> int:
        return self._host.clock.wall_ms()

    def advance(self, seconds: float) -> None:
        self._host.advance(seconds)

    # -- data --

    def create_topic(self, name: str, partitions: int | None, replicas: int | None, configs: Mapping[str, str]) -> None:
        self._host.run(lambda broker: topics.create_topic(broker, name, partitions, replicas, configs))

    def topics(self) -> list[str]:
        return self._host.call(topics.user_topics)

    def produce(self, topic: str, partition: int | None, timestamp_ms: int | None, *content: Any) -> ConsumerRecord:
        record = Record(0, self.now_ms() if timestamp_ms is None else timestamp_ms, *content)
        return self._host.run(lambda broker: topics.append(broker, topic, partition, record, self._host.clock_skew))

    def records(self, topic: str, partition: int | None, uncommitted: bool) -> list[ConsumerRecord]:
        return self._host.call(lambda broker: topics.read_topic(broker, topic, partition, uncommitted=uncommitted))

    def lag(self, group: str, topic: str | None) -> dict[TopicPartition, int]:
        return self._host.call(partial(lag, self._host.last_subscriptions, group, topic))

    def report(self) -> str:
        return format_report(self._host, self._listed_faults())

    def describe_clients(self) -> list[str]:
        """Return the part of the report that says what consumers have done, and what the broker has refused."""
        return describe_clients(self._host)

    def check_records(self, topic: str, count: int, partition: int | None) -> list[ConsumerRecord]:
        return conditions.check(self._host, lambda broker: conditions.has_records(broker, topic, count, partition))

    def check_stable(self, group: str, members: int | None, is_patient: bool) -> list[str]:
        is_stable = partial(conditions.is_stable, self._host.positions, group, members, is_patient)
        return conditions.check(self._host, is_stable)

    def check_no_lag(self, group: str, topic: str | None) -> None:
        conditions.check(self._host, partial(conditions.has_no_lag, self._host.last_subscriptions, group, topic))

    # -- requests --

    def requests(
        self, api: str, topic: str | None, partition: int | None, client_id: str | None, node_id: int | None
    ) -> list[ReceivedRequest]:
        selector = Selector(topic, partition)
        key = None if api == "*" else find_selectable_api(api, selector)
        if node_id is not None:
            self._host.topology.check_known(node_id)
        return self._host.request_log.select(key, selector, client_id, node_id)

    def clear_requests(self) -> None:
        self._host.request_log.clear()

    # -- nodes --

    def leader(self, topic: str, partition: int) -> int:
        return self._host.call(lambda broker: topics.describe_partition(broker, topic, partition).leader)

    def move_leader(self, topic: str, partition: int, to: int | None) -> int:
        return self._host.change_nodes(lambda nodes: nodes.move_leader(TopicPartition(topic, partition), to))

    def coordinator(self, name: str, is_transaction: bool) -> int:
        return self._host.call(lambda _: self._host.topology.coordinator(CoordinatorKey(name, is_transaction)))

    def move_coordinator(self, name: str, is_transaction: bool, to: int | None) -> int:
        return self._host.change_nodes(lambda nodes: nodes.move_coordinator(CoordinatorKey(name, is_transaction), to))

    def stop_node(self, node_id: int) -> None:
        self._host.change_nodes(lambda nodes: nodes.stop(node_id))

    def start_node(self, node_id: int) -> None:
        self._host.change_nodes(lambda nodes: nodes.start(node_id))

    # -- disturbances --

    def disturb(self, names: frozenset[str]) -> None:
        """Let these disturbances happen, even where they have happened before."""
        self._host.disturbances.arm(names)
        self._host.intercept(self._host.disturbances)

    def describe_disturbances(self) -> list[str]:
        return self._host.disturbances.describe()

    def count_disturbances(self) -> int:
        return self._host.disturbances.count

    # -- faults, which are identified by number --

    def add_fault(self, fault: Fault, effect: Effect, requests: RequestFilter) -> int:
        key = None
        if requests.api != "*" or effect.error is not None:
            key = find_selectable_api(requests.api, Selector(requests.topic, requests.partition), requests.group)
        if requests.node_id is not None and self._host.addresses:  # the ids are unknown before the first start
            self._host.topology.check_known(requests.node_id)
        rule = Rule(fault, key, requests, effect)
        with self._host.lock:
            self._request_faults.rules.append(rule)
            self._host.intercept(self._request_faults)
            if rule.covers(ApiKey.FETCH) and self._host.is_running:
                # A fetch that is already waiting would deliver the next records in spite of the fault.
                self._host.call(lambda broker: broker.fetches.finish_all())
            return self._register(fault)

    def fill_disk(self, fault: Fault) -> int:
        with self._host.lock:
            self._host.disk_faults.append(fault)
            return self._register(fault)

    def take_registry_down(self, fault: Fault) -> int:
        with self._host.lock:
            self._host.registry_faults.append(fault)
            return self._register(fault)

    def _register(self, fault: Fault) -> int:
        self._faults.append(fault)
        return len(self._faults) - 1

    def fault(self, number: int) -> Fault:
        return self._faults[number]

    def set_hits(self, number: int, hits: int) -> None:
        self._faults[number].hits = hits

    def remove_fault(self, number: int) -> None:
        self._faults[number].remove()

    def fault_numbers(self) -> list[int]:
        with self._host.lock:
            return [self._faults.index(fault) for fault in self._listed_faults()]

    def clear_faults(self) -> None:
        for fault in self._listed_faults():
            fault.remove()
        self._request_faults.rules = []
        self._host.disk_faults.clear()
        self._host.registry_faults.clear()

    def _listed_faults(self) -> list[Fault]:
        on_requests = [rule.fault for rule in self._request_faults.rules]
        return [*on_requests, *self._host.disk_faults, *self._host.registry_faults]

    def expel_member(self, group: str, member_id: str | None, client_id: str | None) -> list[str]:
        return self._host.run(lambda broker: coordinators.expel(broker, group, member_id, client_id))

    def fence_producer(self, transactional_id: str) -> None:
        self._host.run(lambda broker: coordinators.fence(broker, transactional_id))
