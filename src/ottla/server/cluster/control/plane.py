"""`ControlPlane`: a broker's membership in its cluster, from joining to handing over.

Each membership has a new lease, whose id is also the incarnation id of the broker's registration. However a lease
ends, the broker drops all its partitions, and joins again when `fitness.py` says so. But if another process has taken
its node id meanwhile, as when a lost host was replaced and then returns, the broker exits.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Final
from uuid import UUID, uuid4

from ottla.common.clock import Clock
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.listeners import Listener
from ottla.common.config.retention_settings import format_retention
from ottla.common.config.size_cap import CLUSTER_CAP, POLICY_SETTING
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.errors import DuplicateBrokerRegistration
from ottla.model import ProducerIdentity, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import BrokerImage, ListenerImage
from ottla.server.broker.metadata.leaders import decide_fence, decide_join, decide_shutdown
from ottla.server.broker.metadata.placement import eligible_brokers
from ottla.server.broker.metadata.quorum import NO_DIRECTORY
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.metadata.registration import BrokerIdentity
from ottla.server.broker.metadata.restore_mark import decide_end_of_pause
from ottla.server.broker.metadata.state import TopicChanges
from ottla.server.broker.runtime.lease import Lease
from ottla.server.cluster.control.access_settings import check_enforces_acls, check_matches_peers
from ottla.server.cluster.control.addresses import describe_shared_addresses
from ottla.server.cluster.control.advertised_ports import watch_advertised_ports
from ottla.server.cluster.control.controller import SharedController
from ottla.server.cluster.control.halt import check_active, halt
from ottla.server.cluster.control.last_retention import check_last_retention, store_last_retention
from ottla.server.cluster.control.leadership import ClusterLeadership
from ottla.server.cluster.control.leases import LeaseKeeper, read_beat
from ottla.server.cluster.control.membership import ClusterMembership
from ottla.server.cluster.control.monitor import Monitor
from ottla.server.cluster.control.peer_identity import PeerIdentity
from ottla.server.cluster.control.peer_network import PeerNetwork
from ottla.server.cluster.control.peers import ClusterPeers
from ottla.server.cluster.control.startup import check_search_path, rule_out_copy, rule_out_store_copy
from ottla.server.cluster.data.tasks import Tasks
from ottla.server.cluster.database.neighbours import describe_publications
from ottla.server.cluster.database.stalled_sessions import ending_stalled_sessions
from ottla.server.cluster.errors import ClusterError, CommitsLost, DatabaseError, ServiceError, StoreError
from ottla.server.cluster.leased_log import LeasedLog
from ottla.server.cluster.services import Services
from ottla.server.cluster.store_owner import rule_out_stale_promotion
from ottla.server.storage_interface import Offload

LEAVE_SECONDS: Final = 2.0
"""For each step of leaving. A release of the lease takes a second more if the database is silent."""
_DRAIN_POLL_SECONDS: Final = 0.01

_log = logging.getLogger(__name__)


class ControlPlane:
    """Call `open`, `advertise_peer` and `activate` to start, and `hand_over` and `close` to stop."""

    _peer: PeerIdentity

    def __init__(
        self,
        config: BrokerConfig,
        offload: Offload,
        services: Services,
        log: LeasedLog,
        *,
        clock: Clock,
        health: Health,
        probe_cache: Callable[[], None],
    ) -> None:
        self.failure: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        """Completes with the reason if this broker can never serve again. Its process should then exit."""
        self.on_lapse: Callable[[], None] = lambda: None
        """Disconnects all clients, whose pending requests would otherwise keep them from finding the next leader."""
        self._config = config
        self._clock = clock
        self._offload = offload
        self._services = services
        self._limits = services.database.limits
        self._log = log
        self._health = health
        self._identity = BrokerIdentity(services.cluster_id, config.node_id, NO_DIRECTORY, b"", (), config.rack)
        self._lease = Lease()
        polling = services.database.session()
        self.metadata = SharedController(polling, self._identity, config, self._on_replayed)
        self._view = self.metadata.view
        self.membership = ClusterMembership(self._view)
        self.leadership = ClusterLeadership(log, self._lease, offload, self.metadata.refresh, self._fail, self._limits)
        health.add_check(self.leadership.problems)
        health.add_refresh(partial(self._check_addresses, health))
        self._session = services.database.session()
        self._keeper = LeaseKeeper(services.database.session(), self._view, self)
        self.network = PeerNetwork(self._view, self._lease, self._keeper, self._limits)
        self._monitor = Monitor(
            config, services, self._session, polling, health=health, member=self, probe_cache=probe_cache
        )
        self._final_seq = 0
        """`confirmed_seq` of the lease that has ended, until the next one is acquired."""
        self._own_incarnations: set[bytes] = set()
        """The last membership and all later attempts to join. An attempt can register although it was cancelled."""
        self._eligible: frozenset[int] = frozenset()
        self._tasks = Tasks(self._fail)
        self._joining: asyncio.Task[None] | None = None
        self._failover: asyncio.Task[None] | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._is_stopping = False
        self._absence = "it is starting"

    def create_peers(self, broker: Broker) -> ClusterPeers:
        return ClusterPeers(broker, self._offload.call_soon, self.network)

    @property
    def is_member(self) -> bool:
        return self._lease.incarnation_id is not None

    @property
    def successor(self) -> BrokerImage | None:
        """The other process that is registered with this broker's node id. Meaningful once this broker has joined."""
        known = self._view.broker(self._config.node_id)
        if known is None or known.is_fenced or known.incarnation_id in self._own_incarnations:
            return None
        return known

    @property
    def cap_bytes(self) -> int | None:
        cap_bytes = self.metadata.settings.values.integer(CLUSTER_CAP)
        return None if cap_bytes < 0 else cap_bytes

    @property
    def cap_policy(self) -> str | None:
        return self.metadata.settings.values.text(POLICY_SETTING)

    def problems(self) -> list[str]:
        """Return why this broker cannot serve; an empty list if it can."""
        if not self.is_member:
            return [f"not a member of the cluster: {self._absence}"]
        if self._lease.is_valid():
            return []
        return [f"cannot renew the lease: {self._keeper.failure or f'{self._services.database.name} does not respond'}"]

    def _check_addresses(self, health: Health) -> None:
        """Report the shared addresses of all brokers, because the console may reach none of those that share one."""
        if shared := describe_shared_addresses(one for one in self._view.brokers() if not one.is_fenced):
            health.report(Problem(ProblemKind.ADDRESS, "cluster", "; ".join(shared)), _log)
        else:
            health.resolve(ProblemKind.ADDRESS, "cluster")

    async def find_unreachable_peers(self, *, is_large: bool = True) -> list[str]:
        return await self.network.probe(is_large=is_large)

    def new_object(self) -> AbstractContextManager[str]:
        return self._log.new_object()

    # -- start and stop --

    async def open(self) -> None:
        """Check that this broker may join, and load the metadata. Raises `ClusterError` or `MetadataRefused`."""
        check_active(self._services.state)
        peers = await self._monitor.read_peers()
        check_matches_peers(self._config, peers)
        self._monitor.compare_access_settings(peers)
        await rule_out_stale_promotion(self._services, self._session)
        await rule_out_copy(self._services, self._session)
        await rule_out_store_copy(self._services, self._session, trusts_address=True)
        await self.metadata.load()
        check_search_path(self._services, self._view)
        async with self._session.use() as connection:
            await check_last_retention(connection, self.metadata.settings.values)
            for warning in await describe_publications(connection):
                _log.warning("%s", warning)

    def advertise_peer(self, host: str, port: int) -> None:
        self._peer = self.network.secrets.identity(host, port)

    async def activate(self, listeners: Sequence[ListenerImage]) -> None:
        """Join the cluster. After a crash this waits until the node's old lease expires. Raises `ClusterError`."""
        self._identity = self._identity._replace(listeners=listeners)
        self._tasks.spawn(self.metadata.run())
        self._tasks.spawn(self._keeper.run())
        self._tasks.spawn(self._send_clients_away_when_replaced())
        self._joining = asyncio.create_task(self._join(is_startup=True))
        while not self._joining.done():  # `end_lease` may replace it
            await asyncio.wait([self._joining])
        if self.failure.done():
            raise ClusterError(self.failure.result())
        self._joining.result()
        async with self._session.use() as connection:
            await store_last_retention(connection, format_retention(self._config))
        await self._monitor.report()
        self._tasks.spawn(self._watch_for_successor())
        self._tasks.spawn(self._monitor.run_database_probes())
        self._tasks.spawn(self._monitor.run_store_probes())
        self._tasks.spawn(self._monitor.run_upload_probes())
        self._tasks.spawn(self._monitor.run_cache_probes())
        self._tasks.spawn(self._monitor.run_peer_probes())
        self._tasks.spawn(self._monitor.run_reports())

    def watch_addresses(self, bound: Sequence[Listener]) -> None:
        """Call this once the listeners accept connections, with their actual ports."""
        self._tasks.spawn(watch_advertised_ports(bound, self._identity.listeners, self._health))

    async def hand_over(self) -> None:
        """Pass all partitions to other brokers, while clients are still connected and can be redirected."""
        self._stop_joining()
        if self._lease.incarnation_id is None or not self._lease.is_valid():
            return
        try:
            async with asyncio.timeout(self._limits.handover_seconds):
                await self.metadata.propose(partial(decide_shutdown, self._view, self._lease.incarnation_id))
                while self.leadership.owned_count:
                    await asyncio.sleep(_DRAIN_POLL_SECONDS)
        except TimeoutError:
            _log.warning("%d partition(s) could not be handed over and will fail over", self.leadership.owned_count)

    async def close(self) -> None:
        """Leave the cluster. If the database is unavailable, the lease is left to expire."""
        self._stop_joining()
        incarnation_id = self._lease.incarnation_id
        self._drop_partitions("it is stopping")
        if self._leaving is not None:
            await asyncio.wait([self._leaving], timeout=self._limits.handover_seconds)
        if incarnation_id is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEAVE_SECONDS):
                    await self.metadata.propose(partial(decide_fence, self._view, {incarnation_id}))
        with suppress(TimeoutError):  # if that change was too slow, this lets a peer make it without waiting
            async with asyncio.timeout(LEAVE_SECONDS):
                await self._try_release()
        if self._leaving is not None:  # the last statements may have revealed lost commits
            await asyncio.wait([self._leaving], timeout=LEAVE_SECONDS)
        self._tasks.cancel_running()
        await self._tasks.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_SECONDS):
                await self._monitor.sign_off(trusts_database=not self.failure.done())

    # -- joining --

    async def _join(self, *, is_startup: bool = False) -> None:
        await self._keeper.release()
        await self._monitor.probes.claim_store()
        lease_id, self._final_seq = uuid4(), 0
        await self._keeper.acquire(lease_id, self._peer)
        self.metadata.lease_id = lease_id
        self._own_incarnations.add(lease_id.bytes)
        await self.metadata.propose(self.metadata.decide_bootstrap)
        await self.metadata.propose(partial(decide_end_of_pause, self._view, self._clock.wall_ms()))
        while True:
            await self._wait_for_predecessor(is_startup=is_startup)
            with suppress(DuplicateBrokerRegistration):
                await self.metadata.propose(partial(self._decide_join, lease_id))
                break
        self._log.attach(lease_id, self)
        self._lease.incarnation_id = lease_id.bytes
        self._own_incarnations = {lease_id.bytes}
        self._monitor.fitness.note_joined(time.monotonic())
        self._eligible = frozenset()
        self._on_replayed(TopicChanges())

    def _decide_join(self, lease_id: UUID) -> Decision[None]:
        return decide_join(
            self._view,
            self._identity._replace(incarnation_id=lease_id.bytes),
            broker_epoch=self.metadata.end_offset,
            balances=self._config.boolean("auto.leader.rebalance.enable"),
        )

    async def _wait_for_predecessor(self, *, is_startup: bool) -> None:
        node_id, is_reported = self._config.node_id, False
        while (known := self._view.broker(node_id)) is not None and not known.is_fenced:
            lease = self._keeper.watched.get(UUID(bytes=known.incarnation_id))
            if lease is not None and lease.was_renewed and is_startup:
                raise ClusterError(f"a running broker has node.id {node_id}; give each broker its own node.id")
            if lease is not None and not is_reported:
                _log.info("waiting for the lease of the previous broker %d to expire", node_id)
                is_reported = True
            await asyncio.sleep(self._limits.metadata_poll_seconds)

    async def _watch_for_successor(self) -> None:
        """Raise `ClusterError` once another process has this broker's node id, and is seen to renew its lease.

        A registration alone is not enough. If that process has died, this broker fences it and joins again.
        """
        first_beats: dict[bytes, int] = {}
        while True:
            await asyncio.sleep(self._limits.watch_seconds)
            if (successor := self.successor) is None:
                continue
            with suppress(DatabaseError):
                beat = await read_beat(self._session, UUID(bytes=successor.incarnation_id))
                if beat is not None and beat != first_beats.setdefault(successor.incarnation_id, beat):
                    raise ClusterError(
                        f"this broker has been replaced: another broker took node.id {successor.node_id} while this "
                        "one was out of the cluster; leave this one stopped, or give it a node.id of its own"
                    )

    def end_lease(self, reason: str) -> None:
        """Drop all partitions, fence the lease unless a peer has, and join again once fit."""
        self._drop_partitions(reason)
        if not self._is_stopping and self._joining is not None:
            plan = f"joining again after at least {self._monitor.fitness.absence_seconds:g} s, unless no peer can lead"
            _log.warning("%s; dropping all partitions and %s", reason, plan)
            self._absence = f"{reason}; {plan}"
            self._joining.cancel()
            self._joining = self._tasks.spawn(self._join_again())

    async def _join_again(self) -> None:
        self.metadata.lease_id = None
        await self._try_release()
        await self._monitor.wait_until_fit()
        while not self.is_member:
            try:
                await self._join()
            except ServiceError as error:
                self._absence = str(error)
                await asyncio.sleep(self._limits.watch_seconds)
        _log.info("joined the cluster again")
        await self._monitor.report()

    async def _try_release(self) -> None:
        with suppress(DatabaseError):  # the lease is then left to expire
            await self._keeper.release()

    def _stop_joining(self) -> None:
        self._is_stopping = True
        if self._joining is not None:
            self._joining.cancel()

    def _drop_partitions(self, reason: str) -> None:
        self._absence = reason
        if self._lease.incarnation_id is not None:
            self._lease.incarnation_id, self._final_seq = None, self._log.confirmed_seq
            self._monitor.fitness.note_lease_ended(time.monotonic())
            self.leadership.follow(self._view.topic_names())
            self._log.detach()
            self.network.disconnect_fenced()

    # -- events --

    def _on_replayed(self, changes: TopicChanges) -> None:
        check_enforces_acls(self._config, self._view)
        own, incarnation_id = self._view.broker(self._config.node_id), self._lease.incarnation_id
        if incarnation_id is not None and (own is None or own.is_fenced or own.incarnation_id != incarnation_id):
            self.on_fenced()
        previous, self._eligible = self._eligible, eligible_brokers(self._view)
        is_same = previous == self._eligible
        self.leadership.follow({*changes.created, *changes.moved} if is_same else self._view.topic_names())
        self.network.disconnect_fenced()
        if not is_same:
            self._keeper.watch_now()  # for the credentials of a new peer

    @property
    def confirmed_seq(self) -> int:
        return self._final_seq if self._lease.incarnation_id is None else self._log.confirmed_seq

    def on_renewed(self, expires_at: float) -> None:
        self._lease.renew(expires_at)
        self.leadership.has_lapsed = False
        self.leadership.notify()

    async def _send_clients_away_when_replaced(self) -> None:
        """An expired lease alone is no reason: the database may be stalled for all brokers, and then none is fenced.

        The pending writes would still commit, and their disconnected producers would send them again.

        A broker that is cut off from both the database and its peers cannot learn that it was replaced, so it keeps its
        clients. They leave when their requests time out, which took 30 s with Java and 54 s with confluent-kafka.
        """
        while True:
            await asyncio.sleep(self._limits.watch_seconds)
            is_replaced = self._has_just_expired() and (not self.is_member or await self.network.is_disowned())
            if is_replaced and self._has_just_expired():  # it may have joined again meanwhile
                _log.warning("the lease has ended; disconnecting all clients, so that they find the next leader")
                self.on_lapse()
                self.leadership.has_lapsed = True
                self.leadership.notify()

    def _has_just_expired(self) -> bool:
        """Whether the broker has had a lease, has none now, and has not sent its clients away yet."""
        return -math.inf < self._lease.expires_at < time.monotonic() and not self.leadership.has_lapsed

    def on_fenced(self) -> None:
        self.end_lease("this broker was fenced")

    def on_storage_failure(self, reason: str) -> None:
        self.end_lease(reason)

    def on_discarded(self, partitions: Collection[TopicPartition], error: StoreError) -> None:
        self.leadership.begin_new_terms(partitions)
        self._monitor.note_discard(error)

    def on_cache_lost(self, partitions: Collection[TopicPartition]) -> None:
        self.leadership.begin_new_terms(partitions)

    def expect_retry(
        self, partition: TopicPartition, producer: ProducerIdentity, sequence: int, expires_ms: int
    ) -> None:
        self.leadership.expected_retries.expect(partition, producer, sequence, expires_ms)

    def on_regression(self, reason: str) -> None:
        self._fail(CommitsLost(reason))

    def on_peers_fenced(self, leases: Collection[UUID]) -> None:
        if self._failover is None or self._failover.done():
            self._failover = self._tasks.spawn(self._fail_over({lease.bytes for lease in leases}))

    async def _fail_over(self, incarnations: set[bytes]) -> None:
        for node_id in await self.metadata.propose(partial(decide_fence, self._view, incarnations)):
            _log.info("fenced broker %d, whose lease has ended", node_id)

    # -- failures --

    def _fail(self, error: BaseException) -> None:
        """Stop serving for good: the metadata in memory can no longer be trusted, and a replay cannot be undone."""
        if self.failure.done():
            return
        is_expected = isinstance(error, ClusterError | MetadataRefused)
        reason = str(error) if is_expected else f"internal error: {error!r}"
        if isinstance(error, CommitsLost):
            reason = f"halting the cluster: {reason}"
        _log.error("%s", reason, exc_info=None if is_expected else error)
        self.failure.set_result(reason)
        self._stop_joining()
        self._tasks.cancel_running()
        self._leaving = self._tasks.spawn(self._halt() if isinstance(error, CommitsLost) else self._try_release())
        self._drop_partitions(reason)

    async def _halt(self) -> None:
        session = self._services.database.session()
        async with ending_stalled_sessions(self._services.database):  # the lease keeper has stopped
            while True:
                with suppress(DatabaseError):
                    return await halt(session)
                await asyncio.sleep(self._limits.metadata_poll_seconds)
