"""`Cluster`: three nodes in front of the one real broker, and the faults that need several.

The real broker stores all records and runs the coordinators. The nodes decide which of them may serve a request and in
which leader epoch, and `front.py` applies that to each connection. A node that will lose an unclean election serves
invented records after a certain offset, in place of the real ones. To a consumer that is the same as a log that is
truncated and written again.
"""

import asyncio
import itertools
import math
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

from tests.simulation.clients.client import GROUP, TRANSACTION
from tests.simulation.model import require

KINDS = (
    "moved_leaders",
    "moved_coordinator",
    "frozen_broker",
    "stopped_broker",
    "stale_metadata",
    "unclean_election",
    "empty_fetches",
)
NEED_EPOCHS = ("stale_metadata", "unclean_election")
NODE_IDS = (1, 2, 3)
NO_NODE = -1
FENCING_SECONDS = 9
"""Kafka's `broker.session.timeout.ms`."""
PATIENCE_SECONDS = 5
"""How long a client may wait for a frozen node that is fenced, if nothing keeps it from asking the other nodes."""


@dataclass(eq=False)
class Term:
    """One leader epoch of a partition, and the log as its leader has it."""

    epoch: int
    leader: int
    starts: tuple
    """Each epoch in that log, with its first offset."""
    end: float = math.inf
    """Real records are visible below this offset. It is set when the leader is replaced, or is about to lose data."""
    doomed_count: int = 0
    """The number of invented records that follow `end`."""

    def epoch_at(self, offset):
        return max(epoch for epoch, start in self.starts if start <= offset)


class Log:
    def __init__(self, leader):
        self.terms = [Term(0, leader, ((0, 0),))]
        self.shown = 0
        """No client has heard of a later offset of the real log, so a new epoch may begin here."""
        self.stable = 0
        """The real log's last stable offset, as far as the nodes know."""

    @property
    def term(self):
        return self.terms[-1]

    def elect(self, leader):
        """Begin a new epoch, whose leader lacks any invented records."""
        old = self.term
        old.end = min(old.end, self.shown)
        starts = (*old.starts, (old.epoch + 1, old.end))
        has_only_doomed_records = old.doomed_count and old.epoch and old.starts[-1][1] == old.end
        is_previous_intact = has_only_doomed_records and not self.terms[old.starts[-2][0]].doomed_count
        if is_previous_intact and self.stable > old.end + old.doomed_count:
            # A replica with a longer log returns, which has never heard of the doomed epoch (KIP-279).
            self.shown = self.stable
            starts = (*old.starts[:-1], (old.epoch + 1, self.stable))
        self.terms.append(Term(old.epoch + 1, leader, starts))

    def surviving(self, offset, epoch):
        """Return where a position is in the real log, given the epoch of the record before it."""
        is_doomed = 0 <= epoch < len(self.terms) and self.terms[epoch].doomed_count
        return min(offset, self.terms[epoch].end) if is_doomed else offset


@dataclass
class View:
    """What a node knows of the cluster."""

    hosts: dict
    """Of the nodes that are not fenced."""
    coordinators: dict
    terms: dict = field(default_factory=dict)
    topics: dict = field(default_factory=dict)
    """Empty in the current view, like `terms`: only a stale view has copies."""


class Node:
    def __init__(self, node_id):
        self.node_id = node_id
        self.host = f"node-{node_id}"
        self.is_up = True
        self.accepts_while_down = False
        """Whether it answers ApiVersions and logins, and then disconnects, as without its database."""
        self.is_running = asyncio.Event()
        """Clear while the node is frozen."""
        self.is_running.set()
        self.stale_view = None
        self.fronts = {}

    @property
    def accepts_connections(self):
        return self.is_up or self.accepts_while_down


class Cluster:
    def __init__(self, stage, kinds):
        self.world = world = stage.world
        self.kinds = kinds
        self.gives_leader_hints = world.chance(0.6)
        self.has_sessions = world.chance(0.7)
        self.has_broker_faults = False
        """Whether the real broker has faults too, which affect all nodes."""
        self.withholding_faults = 0
        """While there are any, most fetches return no records, as after slow reads from tiered storage."""
        self.nodes = {node_id: Node(node_id) for node_id in NODE_IDS}
        hosts = {node.node_id: node.host for node in self.nodes.values()}
        self.view = View(hosts, {kind: world.random.choice(NODE_IDS) for kind in (GROUP, TRANSACTION)})
        self.loading_until = dict.fromkeys(self.view.coordinators, 0)
        self.logs = {}
        """By topic id and partition."""
        self.topics = {}
        """The real broker's last Metadata entry for each name."""
        self.black_holes = set()
        self._stage = stage
        self._random = world.random
        self._serials = itertools.count(4)
        self._is_healed = asyncio.Event()
        self._faults = []

    def bootstrap(self, port):
        """These names follow their nodes to new hosts."""
        return ",".join(f"seed-{node_id}:{port}" for node_id in self._random.sample(NODE_IDS, len(NODE_IDS)))

    def node_at(self, host):
        return next((one for one in self.nodes.values() if host in (one.host, f"seed-{one.node_id}")), None)

    def log(self, key):
        if key not in self.logs:
            self.logs[key] = Log(self._choose_live())
        return self.logs[key]

    def term_at(self, node, key):
        """Return the leader epoch that a node takes for the current one."""
        return (node.stale_view or self.view).terms.get(key) or self.log(key).term

    def lowest_end(self, key):
        """From now on, no node reports an end below this offset."""
        return min(self.log(key).shown, *(self.term_at(node, key).end for node in self.nodes.values()))

    def _choose_live(self):
        return self._random.choice(sorted(self.view.hosts))

    # ---- faults

    async def disturb(self):
        """Begin faults, which overlap and end by themselves, until cancelled."""
        while self.kinds:
            name = self._random.choice(self.kinds)
            self._faults.append(self.world.loop.spawn(getattr(self, name)()))
            await asyncio.sleep(self._random.choice((0.01, 1, 3, 8, 15)))

    async def heal(self):
        self._is_healed.set()
        await asyncio.gather(*self._faults)

    async def _last(self, *seconds):
        with suppress(TimeoutError):
            async with asyncio.timeout(self._random.choice(seconds)):
                await self._is_healed.wait()

    def _choose_victim(self):
        """At least one node stays healthy."""
        healthy = [one for one in self.nodes.values() if one.is_up and one.is_running.is_set() and not one.stale_view]
        return self._random.choice(healthy) if len(healthy) > 1 else None

    def _elect(self, key, leader):
        self.logs[key].elect(leader)
        self.world.trace("fault: election in", key[0].hex()[:6], key[1], self.logs[key].term)

    async def moved_leaders(self):
        for key, log in self.logs.items():
            if self.world.chance(0.5) and log.term.leader != NO_NODE:
                self._elect(key, self._choose_live())

    async def moved_coordinator(self):
        self._move_coordinator(self._random.choice((GROUP, GROUP, TRANSACTION)))

    def _move_coordinator(self, kind):
        self.view.coordinators[kind] = self._choose_live()
        self.loading_until[kind] = self.world.loop.now + self._random.choice((0, 0.5, 4))
        self.world.trace("fault: coordinators", self.view.coordinators)

    async def frozen_broker(self):
        if node := self._choose_victim():
            self.world.trace("fault: frozen", node.host)
            node.is_running.clear()
            await self._stay_away(node, FENCING_SECONDS)
            node.is_running.set()

    async def stopped_broker(self):
        """A node shuts down or crashes. It may return on another host, and leave its old one silent."""
        if node := self._choose_victim():
            self.world.trace("fault: stopped", node.host)
            node.is_up = False
            node.accepts_while_down = Random(f"{self.world.seed} {self.world.loop.now}").random() < 0.3
            for front in list(node.fronts):
                front.abort()
            if self.world.chance(0.5):
                self.black_holes |= {node.host} if self.world.chance(0.5) else set()
                node.host = f"node-{next(self._serials)}"
            await self._stay_away(node, self._random.choice((0, FENCING_SECONDS)))
            node.is_up = True

    async def _stay_away(self, node, fencing_seconds):
        """Fence the node after a while. Others take over its work, but some partitions stay offline."""
        await self._last(fencing_seconds)
        del self.view.hosts[node.node_id]
        offline = []
        for key, log in self.logs.items():
            if log.term.leader == node.node_id:
                offline += [key] if self.world.chance(0.2) else []
                self._elect(key, NO_NODE if key in offline else self._choose_live())
        for kind, coordinator in self.view.coordinators.items():
            if coordinator == node.node_id:
                self._move_coordinator(kind)
        watching = self.world.loop.spawn(self._require_abandoned(node))
        await self._last(0.5, 10, 40, 80)
        watching.cancel()
        self.world.trace("fault: back", node.host)
        self.view.hosts[node.node_id] = node.host
        for key in offline:
            self._elect(key, node.node_id)

    async def _require_abandoned(self, node):
        """Clients must not wait for their request timeout at a node that the others no longer list."""
        others = [one for one in self.nodes.values() if one is not node]
        since = self.world.loop.now
        while True:
            await asyncio.sleep(0.5)
            are_current = all(one.is_up and one.is_running.is_set() and not one.stale_view for one in others)
            if not are_current or self.has_broker_faults or not self._stage.network.is_healthy:
                since = self.world.loop.now
            for front in node.fronts:
                seconds = self.world.loop.now - max(since, front.working_since)
                require(seconds <= PATIENCE_SECONDS, "waits for a fenced broker", node.host)

    async def stale_metadata(self):
        """A node loses touch with the controller, and goes on serving reads as the leader or follower that it was."""
        if node := self._choose_victim():
            self.world.trace("fault: stale", node.host)
            terms = {key: log.term for key, log in self.logs.items()}
            node.stale_view = View(dict(self.view.hosts), dict(self.view.coordinators), terms, dict(self.topics))
            await self.moved_leaders()
            await self._last(1, 10, 40)
            self.world.trace("fault: fresh", node.host)
            node.stale_view = None

    async def empty_fetches(self):
        self.world.trace("fault: empty fetches")
        self.withholding_faults += 1
        await self._last(1, 10, 20)
        self.withholding_faults -= 1

    async def unclean_election(self):
        """Leaders serve records that their successors lack. Topics that the operator deletes are spared."""
        keys = [key for key in sorted(self._stage.lasting_logs()) if key in self.logs and self.world.chance(0.7)]
        doomed = {}
        for key in keys:
            log = self.logs[key]
            if log.term.leader != NO_NODE and not log.term.doomed_count:
                if self.world.chance(0.3):
                    self._elect(key, self._choose_live())
                doomed[key] = term = log.term
                term.end, term.doomed_count = log.shown, self._random.randint(1, 6)
                self.world.trace("fault: doomed", key[0].hex()[:6], key[1], term)
        await self._last(3, 8, 20)
        for key, term in doomed.items():
            if self.logs[key].term is term:
                self._elect(key, self._choose_live())
