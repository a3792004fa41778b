"""Two brokers, the records that they have acknowledged, and what must hold after any fault."""

import asyncio
from contextlib import suppress
from typing import NamedTuple
from uuid import UUID

import asyncpg

from ottla.errors import NotLeaderOrFollower
from ottla.server.cluster.errors import ServiceError
from ottla.server.cluster.tools.check import check_cluster
from ottla.server.cluster.tools.health import read_health
from ottla.server.server import StartError
from tests.server.cluster.control.harness import Nodes
from tests.server.cluster.sweep.link import Link
from tests.support.batches import batch
from tests.support.polling import until
from tests.support.wire import batches_of, broker_at

TOPIC = "t"
LEASE_SECONDS = 20
STALL_SECONDS = 0.3
LIMITS = {
    "renewal_seconds": 0.3,
    "watch_seconds": 0.16,
    "grace_seconds": 0,  # `Scene.wait` decides when a lease expires
    "round_seconds": 0.4,
    "quiet_probe_seconds": 0,  # so that faults strike the probes too
    "absences_seconds": (0.1,),
    "slow_commit_seconds": 600,  # or a busy machine would send inline what an operation means to upload
    "stall_seconds": STALL_SECONDS,
}
SETTINGS = {
    "ottla.cluster.lease.ms": str(LEASE_SECONDS * 1000),
    "ottla.cluster.delete.delay.ms": "0",
    "auto.leader.rebalance.enable": "false",
    "log.cleaner.dedupe.buffer.size": str(1 << 20),
}
_CHANGES = """select (select ottla.last_commit(id, seq) from ottla.lease where id = $1), metadata_end,
    (select array_agg(partition::text order by topic_id) from ottla.partition),
    (select array_agg(object_key order by object_key) from ottla.segment) from ottla.cluster"""


class Timing(NamedTuple):
    """Limits in seconds. The case of a known hazard raises the one that it depends on."""

    patience: float = 60
    """For anything that must happen."""
    before_pause: float = 0.05
    """For a record to overtake the delayed message, before the whole broker pauses."""
    after_pause: float = 0.2
    """For the interrupted operation to continue alone, before the broker can learn in other ways that it is fenced."""


def _restore_idle_timeout(query):
    """The survivor never pauses, so a busy machine must not end its transactions."""
    name = b"set idle_in_transaction_session_timeout = "
    return query.replace(name + b"'%dms'" % (STALL_SECONDS * 1000), name + b"'5s'")


class Scene(Nodes):
    """Faults strike `link`, which connects broker 1, the `victim`. Broker 2 is the `survivor`."""

    def __init__(self, folder, postgres, database_url, timing):
        services = {"ottla.cluster.database": database_url, "ottla.cluster.store": "database"}
        super().__init__(folder, postgres, services)
        self.limits |= LIMITS
        self.acknowledged, self.deleted = {}, set()
        """The values by offset, and the offsets that retention or compaction may remove."""
        self.victim = self.survivor = self.paused = None
        self.timing = timing
        self.has_struck = asyncio.Event()
        self._writes = 0

    async def set_up(self, configs):
        self.links = [Link(self.postgres.port), Link(self.postgres.port, _restore_idle_timeout)]
        self.link = self.links[0]
        for link in self.links:
            await self.cleanup.enter_async_context(link)
        await self.start_victim()
        # The probe's upload would be mistaken for that of an operation.
        self.victim.control._monitor.probes.store = lambda **_: asyncio.sleep(0)
        await self.victim.wire.create(TOPIC, configs=configs)
        self.survivor = await self.start(2, SETTINGS, proxy=self.links[1])
        # Or the victim would catch up during the operation, in some runs but not in others.
        await until(lambda: self.victim.broker.image.broker(2))
        await self.write()

    async def start_victim(self):
        """Start it as a supervisor would, again after each failure."""
        while True:
            try:
                self.victim = await self.start(1, SETTINGS, proxy=self.link)
                return
            except StartError as error:
                if "halt" in str(error):
                    return
                await asyncio.sleep(0.1)

    def use_server(self, postgres):
        url = self.services["ottla.cluster.database"]
        self.services["ottla.cluster.database"] = url.replace(f":{self.postgres.port}/", f":{postgres.port}/")
        self.postgres = postgres
        for link in self.links:
            link.target_port = postgres.port

    async def fetch(self, query, *arguments):
        connection = await asyncpg.connect(self.services["ottla.cluster.database"], ssl=False)
        try:
            return await connection.fetchrow(query, *arguments)
        finally:
            await connection.close()

    async def wait(self, condition, what):
        """Wait while abandoned leases are held at the moment of expiry, so that a failover that needs longer fails."""

        def check():
            held = {node.control._keeper._lease_id for node in self.running if node is not self.paused}
            is_starting = self.victim not in self.running and self.paused is None
            for node in self.running:
                for partition in node.broker.partitions_of(TOPIC):
                    error = partition.load_error  # the database may know of a new leader before the broker does
                    assert isinstance(error, NotLeaderOrFollower | None), f"the log is corrupt: {error}"
                silence = node.control._keeper._silence
                for beat in silence.seconds:
                    if beat.lease_id not in held and not is_starting:
                        silence.seconds[beat] = LEASE_SECONDS
            return condition()

        return await until(check, what, seconds=self.timing.patience)

    async def allow(self, condition, seconds):
        with suppress(AssertionError):
            await until(condition, seconds=seconds)

    # -- what clients and brokers do --

    def leader(self):
        return next((node for node in self.running if node is not self.paused and node.led(TOPIC)), None)

    async def try_write(self, node, *, size_bytes=0, key=None):
        """Send one new record, and return whether it was acknowledged."""
        self._writes += 1
        value = (b"%d" % self._writes).ljust(size_bytes)
        with suppress(OSError, EOFError):
            async with broker_at(node.server.address) as connection:
                response = await connection.produce(TOPIC, batch(value, key=key or b"%d" % self._writes))
                if not response.error_code:
                    assert response.base_offset not in self.acknowledged, "an offset was acknowledged twice"
                    self.acknowledged[response.base_offset] = value
                    return True
        return False

    async def write(self, **options):
        while not await self.try_write(await self.wait(self.leader, "no broker took over"), **options):
            await asyncio.sleep(0.05)

    async def run_job(self, node, job):
        """Run `job(maintenance)` as the broker would: until it succeeds or the lease ends."""

        async def repeat():
            while True:
                with suppress(ServiceError):
                    return await job(leadership.maintenance)
                await asyncio.sleep(0.05)

        if (leadership := node.control.leadership.log.leadership) is not None:
            await asyncio.wait([leadership.tasks.spawn(repeat())])

    # -- what must hold --

    async def outlast_pause(self, operation, connection):
        """Another broker must take over, and the paused one must change nothing when it continues."""
        self.paused, lease_id = self.victim, self.victim.control._keeper._lease_id
        is_member = self.victim in self.running and self.victim.control.is_member
        await self.wait(lambda: self.leader() is self.survivor, "no broker took over")
        await self.write()
        creation = asyncio.create_task(self.survivor.wire.create("created-in-the-pause"))
        await self.wait(creation.done, "the metadata stayed locked")
        await creation
        if not is_member:
            self.paused = None
            return self.link.resume()
        await self.wait(lambda: self.survivor.broker.image.broker(1).is_fenced, "the paused broker was not fenced")
        before = await self.fetch(_CHANGES, lease_id)
        control, has_noticed, has_checked = self.victim.control, asyncio.Event(), asyncio.Event()
        join = control._join

        async def join_after_check():
            has_noticed.set()
            await has_checked.wait()
            await join()

        control._join = join_after_check
        zombie = asyncio.create_task(self.try_write(self.victim))
        connection.is_running.set()
        await self.allow(lambda: operation.done() or has_noticed.is_set(), self.timing.after_pause)
        self.link.resume()
        await self.wait(lambda: has_noticed.is_set() or control._is_stopping, "the broker missed that it is fenced")
        assert not await zombie, "a fenced broker acknowledged a record"
        assert await self.fetch(_CHANGES, lease_id) == before, "a fenced broker changed the database"
        has_checked.set()
        self.paused = None

    async def verify(self):
        """Fail over twice without sealing in between, collect, and compare what clients and operators see."""
        if self.victim not in self.running:
            await self.start_victim()
        for _ in range(2):
            await self.write()
            await self._fail_over()
        for node in self.running:
            await self.run_job(node, lambda jobs: jobs.collector.find_orphans())
            await self.run_job(node, lambda jobs: jobs.collector.collect())
        await self._fail_over()
        async with broker_at(self.leader().server.address) as wire:
            records = await self._read(wire)
        assert len({value for _, value in records}) == len(records), "a record was duplicated"
        lost = {offset for offset, _ in self.acknowledged.items() - records} - self.deleted
        assert not lost, f"acknowledged records were lost: {sorted(lost)}"
        await self.wait(lambda: not any(node.server.readiness_problems() for node in self.running), "not ready")
        await self.wait(self._is_healthy, "health reports a problem")
        assert (await self.tool(check_cluster, lambda _: lambda _: None, is_deep=True)).findings == []

    async def verify_halt(self):
        await self.wait(lambda: all(node.control.failure.done() for node in self.running), "a broker went on")
        for node in self.running:
            assert node.server.readiness_problems() and not await self.try_write(node)
        assert "halted" in (await self.tool(read_health)).problems[0]

    async def _read(self, connection):
        (offset, end_offset), records = await connection.bounds(TOPIC), []
        while offset < end_offset:
            response = await connection.fetch(TOPIC, offset, max_wait_ms=1000)
            assert not response.error_code, f"records were lost: offset {offset} cannot be read"
            for one in batches_of(response):
                records += [(record.offset, record.value) for record in one.records() if record.offset >= offset]
                offset = one.next_offset
        return records

    async def _is_healthy(self):
        return not (await self.tool(read_health)).problems

    async def _fail_over(self):
        """Fence the leader, which discards its cache, and wait for the next to restore the log."""
        await self.wait(lambda: all(node.control.is_member for node in self.running), "a broker stayed out")
        old = await self.wait(self.leader, "no broker took over")
        lease_id = UUID(bytes=old.lease.incarnation_id)
        await self.fetch("update ottla.lease set fenced = true where id = $1", lease_id)

        def has_moved():
            for node in self.running:
                node.control._keeper.watch_now()
            return old.lease.incarnation_id != lease_id.bytes and self.leader()

        await self.wait(has_moved, "no broker took over")
