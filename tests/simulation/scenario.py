"""The course of a run: episodes of work under faults, each followed by recovery, an audit and idle weeks."""

import asyncio
from contextlib import suppress
from random import Random

from ottla.errors import NetworkException
from tests.simulation.audit import Auditor
from tests.simulation.backups import backup
from tests.simulation.clients.admin import TOPIC_NAMES, Admin
from tests.simulation.clients.consumers import (
    ClassicMember,
    Consumer,
    ConsumerMember,
    Group,
    SessionConsumer,
    StreamsMember,
    any_member,
)
from tests.simulation.clients.producers import PlainProducer, Producer, TransactionalProducer
from tests.simulation.clients.share import ShareGroup
from tests.simulation.corruption import corruption
from tests.simulation.cost import constant_cost
from tests.simulation.drills import (
    burst,
    failed_first_batch,
    freeing_a_full_disk,
    outage,
    share_backlog,
    share_contention,
)
from tests.simulation.faults import Faults
from tests.simulation.hangs import hang_disk
from tests.simulation.loop import DAY, HOUR, MINUTE
from tests.simulation.lost_files import lost_segment
from tests.simulation.mirror import mirror
from tests.simulation.model import require
from tests.simulation.out_of_space import out_of_space
from tests.simulation.power_cuts import power_cuts, unmounted_partition
from tests.simulation.required_groups import required_groups
from tests.simulation.settings import JAFKA_TOPIC, topic_settings, vary_coordinators
from tests.simulation.size_cap import size_cap

DRILLS = {
    power_cuts: 0.04,
    unmounted_partition: 0.05,
    burst: 0.1,
    outage: 0.1,
    failed_first_batch: 0.04,
    share_backlog: 0.04,
    share_contention: 0.06,
    corruption: 0.04,
    freeing_a_full_disk: 0.1,
    constant_cost: 0.03,
    mirror: 0.06,
    size_cap: 0.05,
    backup: 0.03,
    required_groups: 0.06,
    lost_segment: 0.05,
}
"""The probability of each after an episode."""
OUT_OF_SPACE_PROBABILITY = 0.3
"""That drill ends a run, because it leaves the broker short of space."""
MEMBERS = {"classic": ClassicMember, "consumer": ConsumerMember, "mixed": any_member, "streams": StreamsMember}
CLIENTS = {"producer": Producer, "transactional": TransactionalProducer, "reader": Consumer, "session": SessionConsumer}


class Scenario:
    def __init__(self, world, excluded=()):
        """`excluded` names faults and drills to leave out."""
        self.world = world
        self.random = world.random
        world.excluded = excluded
        vary_coordinators(world)
        self.faults = Faults(world, excluded)
        self.drills = [drill for drill in DRILLS if drill.__name__ not in excluded]
        self.auditor = Auditor(world, "auditor")
        self.known_groups = {}
        self.known_clients = [[kind(world, f"{name}{number}") for number in range(3)] for name, kind in CLIENTS.items()]

    async def run(self):
        world, auditor = self.world, self.auditor
        _require_started(await world.machine.start())
        for name in [JAFKA_TOPIC] * world.has_jafka_topic + list(TOPIC_NAMES[:2]):
            await auditor.create(name, self.random.randint(1, 3), topic_settings(self.random, name))
        for _ in range(self.random.randint(2, 4)):
            await self._episode()
            await self._idle()
            for drill in self.drills:
                if world.chance(DRILLS[drill]):
                    world.trace("drill:", drill.__name__)
                    await drill(world, auditor)
        await auditor.check_writes(world.model.partitions())
        if world.chance(0.3):  # what the broker served from memory must also be on its disk
            _require_started(await self.faults.restart())
        await auditor.check_records()
        await auditor.check_offsets()
        await auditor.check_background_jobs()
        is_drilled = Random(f"space {world.seed}").random() < OUT_OF_SPACE_PROBABILITY
        if is_drilled and out_of_space.__name__ not in world.excluded:
            world.trace("drill:", out_of_space.__name__)
            await out_of_space(world, auditor)

    def _choose_clients(self):
        """Some clients return after weeks, and others use a coordinator for the first time."""
        random = self.random
        return [client for kind in self.known_clients for client in random.sample(kind, random.choice((0, 0, 1, 1, 2)))]

    def _choose_group(self, kind):
        name = f"{kind}{self.random.randrange(2)}"
        if name not in self.known_groups:
            topic_name, size = self.random.choice(TOPIC_NAMES[:2]), self.random.randint(1, 3)
            if kind == "share":
                self.known_groups[name] = ShareGroup(self.world, name, topic_name, size)
            else:
                self.known_groups[name] = Group(self.world, name, MEMBERS[kind], topic_name, size)
        return self.known_groups[name]

    async def _episode(self):
        world, auditor = self.world, self.auditor
        admin, clients = Admin(world, "admin"), self._choose_clients()
        clients += [PlainProducer(world, "plain")] * world.has_jafka_topic
        groups = [self._choose_group(kind) for kind in (*MEMBERS, "share") if world.chance(0.25)]
        members = [member for group in groups for member in group.members]
        self.faults.victims = clients + members
        for group in groups:
            group.is_finishing = False
        for client in (admin, *clients, *members):
            if client.is_idle:
                client.resume()
            else:
                client.start()
        await asyncio.sleep(self.random.choice((0, 10, 20)))
        self._maybe_hang()
        await self.faults.inject(self.random.uniform(10, 50))
        await self._end_faults()
        for group in groups:
            group.is_finishing = True

        await asyncio.gather(*(client.finish() for client in (admin, *clients) if client.is_alive))
        await auditor.check_writes([one for one in world.model.partitions() if one.writes])
        await world.eventually(auditor.check_transactions_ended)
        await auditor.check_records()
        await asyncio.gather(*map(self._finish_group, groups))
        await auditor.check_offsets()
        await world.eventually(auditor.check_health)
        auditor.check_journals_applied()

    def _maybe_hang(self):
        """A hang begins among the other faults, and outlasts them."""
        world, random = self.world, self.world.hang_random
        if random.random() < 0.08 and "hung_disk" not in world.excluded:
            directory = random.choice(world.settings["log.dirs"].split(","))
            world.loop.call_later(
                random.uniform(0, 9), hang_disk, world, directory, random.choice((MINUTE, 4 * MINUTE))
            )

    async def _finish_group(self, group):
        async def check_liveness():
            if isinstance(group, ShareGroup):  # retention may have deleted what is still undelivered
                for partition in group.partitions():
                    await self.auditor.must(self.auditor.fetch, partition, partition.end_offset)
            await group.check_liveness()

        members = [member for member in group.members if member.is_alive]
        await asyncio.gather(*(member.wait_for_progress() for member in members))
        if members and group.has_offsets and self.world.model.offsets_retention_ms == MINUTE * 1000:
            await asyncio.sleep(MINUTE)  # the members no longer commit, but their offsets must stay
        await self.world.eventually(check_liveness)
        for member in members:
            member.kill()
            if self.world.chance(0.5):
                with suppress(NetworkException):
                    await member.must_finish(member.leave())
                member.kill()

    async def _idle(self):
        """Background jobs meet faults too."""
        self.faults.victims = []
        if self.world.chance(0.3):
            await self.faults.inject(1)
        await self.world.loop.leap(self.random.choice((HOUR, 2 * DAY, 5 * DAY, 10 * DAY, 40 * DAY)), steps=3)
        await self._end_faults()

    async def _end_faults(self):
        world = self.world
        self.faults.heal()
        _require_started(await world.machine.start())
        await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
        if world.device.has_failed_sync:  # the only fault that may need a restart
            await self.auditor.check_failures_are_reported()
            _require_started(await self.faults.restart())


def _require_started(error):
    require(error is None, "startup failed", error)
