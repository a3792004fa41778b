"""The course of a run: applications misbehave, then faults are added, then all must recover and is audited."""

import asyncio
import math
from contextlib import nullcontext
from functools import partial
from random import Random

from tests.simulation.applications import cluster, network
from tests.simulation.applications.crews import DELIVERY_LIMIT, Crew, CrewMember
from tests.simulation.applications.handovers import Handovers
from tests.simulation.applications.members import Group, Loner, Member
from tests.simulation.applications.pipelines import Copier, Pipeline
from tests.simulation.applications.process import Service
from tests.simulation.applications.processors import DEAD, Processor, Workshop, check_dead_letters, watching_decisions
from tests.simulation.applications.producers import Closer, Loader, TransactionalWriter, Writer
from tests.simulation.applications.replays import (
    DOCUMENT_SETTINGS,
    DOCUMENTS,
    Archive,
    Rejecter,
    Replayer,
    TransactionalRejecter,
)
from tests.simulation.applications.stage import FICKLE, LATE, STEADY, Stage
from tests.simulation.applications.stages import MAX_MESSAGE_BYTES, OUTPUT, Line, Transformer
from tests.simulation.applications.topics import Operator
from tests.simulation.applications.views import TABLE, TABLE_SETTINGS, Deleter, Viewer, check_views
from tests.simulation.applications.webhooks import MAX_LOCKS, Caller, Deployments, Webhooks
from tests.simulation.applications.workers import Queue, Worker
from tests.simulation.faults import Faults
from tests.simulation.model import require

SUBSCRIPTIONS = ([STEADY], [STEADY, LATE], [LATE], [STEADY, FICKLE], [FICKLE])
KINDS = ("group",) * 4 + ("workshop",) * 2 + ("pipeline",) * 2 + ("queue",) * 2 + ("loner",)
WORKER_KINDS = ("workshop", "line", "archive", "crew")
CREW_KINDS = ("crew", "webhooks")


class Scenario:
    def __init__(self, world, excluded=()):
        """`excluded` names faults to leave out."""
        self.world = world
        self.random = world.random
        self.stage = Stage(world)
        self.operator = Operator(self.stage)
        self.faults = Faults(world, excluded)
        self.network_faults = [name for name in network.KINDS if world.chance(0.5) and name not in excluded]
        self.kind = self.random.choice(KINDS)
        if self.kind in ("group", "loner") and self._has_variant("archive", 0.2):
            self.kind = "archive"
        if self.kind in ("group", "loner") and self._has_variant("crew", 0.24):
            self.kind = "webhooks"
            world.settings[DELIVERY_LIMIT] = self.random.choice((2, 5, 5, 7))
            world.settings["group.share.partition.max.record.locks"] = MAX_LOCKS
        if self.kind in ("group", "loner") and self._has_variant("TableView", 0.2):
            self.kind = "view"
            # The waiting fetches of several views fill so small a budget. The broker then ends each at once, for ever.
            world.settings.pop("ottla.queued.max.response.bytes", None)
            world.settings["log.retention.check.interval.ms"] = 7_000
        self.stage.has_views = self.kind == "view"
        self.cluster = self.stage.network.cluster = self._choose_cluster(excluded)
        if self.kind == "pipeline" and self._has_variant("line", 0.75):
            self.kind = "line"
        if self.kind == "queue" and self._has_variant("process", 0.6):
            self.kind = "crew"
            world.settings[DELIVERY_LIMIT] = 10
        self.stage.has_batches = self.kind in WORKER_KINDS and self._has_variant("Batched", 0.45)
        self.stage.has_signals = self.kind == "group" and self._has_variant("SIGTERM", 0.25)
        self.stage.has_eager_tasks = self._has_variant("eager", 0.2)
        if not self.cluster and world.chance(0.3):
            world.settings["max.incremental.fetch.session.cache.slots"] = 0
        self.writers, self.readers, self.groups, self.queues = [], [], [], []
        self.archive = None
        self.last_offsets = {}

    def _has_variant(self, name, probability):
        """This draws nothing from the run's generator, so a new variant leaves the other seeds as they are."""
        return Random(f"{name} {self.world.seed}").random() < probability

    def _choose_cluster(self, excluded):
        """Share sessions need a real broker each. An unclean election breaks a pipeline, and a stale node a replay."""
        if not self.world.chance({"queue": 0, "webhooks": 0, "archive": 0, "pipeline": 0.3}.get(self.kind, 0.75)):
            return None
        kinds = [name for name in cluster.KINDS if self.world.chance(0.6)] + ["unclean_election"]
        excluded = [*excluded, "unclean_election"] if self.kind == "pipeline" else excluded
        return cluster.Cluster(self.stage, [name for name in kinds if name not in excluded])

    async def run(self):
        world, stage = self.world, self.stage
        for_crews = Crew.patched(world.loop, self.queues) if self.kind in CREW_KINDS else nullcontext()
        with stage.patched(), watching_decisions(), for_crews:
            await self._start_broker()
            await self.operator.add(STEADY)
            await {"archive": self._deploy_archive, "webhooks": self._deploy_webhooks}.get(self.kind, self._deploy)()
            self.operator.start()
            interruptions = world.loop.spawn(self._interrupt())
            is_rare = self.kind in ("archive", "crew")  # CI has few such seeds, so none is short or without faults
            durations = (60, 120) if is_rare else (10, 60, 120)
            await asyncio.sleep(self.random.choice((10, 30) if self.cluster or self.kind == "webhooks" else durations))
            if owner := self._choose_processor(Processor.can_finish_out_of_order):
                await owner.close_with_a_gap()
            if self.cluster or is_rare or world.chance(0.7):
                await self._storm(self.random.uniform(20, 60 if self.cluster else 80))
                await asyncio.sleep(self.random.choice((0, 20)))
            interruptions.cancel()
            stage.is_wild = False
            world.trace("applications behave from now on")
            await self._recover()
            if self.kind == "workshop":
                await Handovers(stage, self.operator, self.groups[0], self._catch_up).run()
            if self.kind == "view":
                await self._compare_views()
            await self._audit()

    async def _compare_views(self):
        await self._create_unmodelled(TABLE, self.random.randint(1, 3), TABLE_SETTINGS)
        deleter = Deleter(self.stage, "deleter")
        deleter.start()
        await self.world.within_limit(deleter.exited, "no progress", lambda: deleter.name)

    async def _start_broker(self):
        error = await self.world.machine.start()
        require(error is None, "startup failed", error)

    async def _deploy(self):
        stage, random = self.stage, self.random
        self.writers.append(Service(stage, "writer", Writer))
        if self.world.chance(0.4):
            self.writers.append(Service(stage, "transactor", TransactionalWriter))
        if self._has_variant("closer", 0.25):
            self.writers.append(Service(stage, "closer", Closer))
        if self._has_variant("loader", 0.25) and not stage.has_views:
            self.writers.append(Service(stage, "loader", Loader))
        kind, count = self.kind, random.randint(2, 3)
        if kind == "group":
            self.groups.append(Group(stage, kind, random.choice(SUBSCRIPTIONS)))
            create = partial(Member, self.groups[-1])
            self._choose_versions(self.groups[-1])
        elif kind == "workshop":
            await self._create_unmodelled(DEAD)
            self.groups.append(Workshop(stage, kind, random.choice(SUBSCRIPTIONS)))
            create = partial(Processor, self.groups[-1])
        elif kind == "loner":
            self.groups.append(Group(stage, kind, [STEADY]))
            create, count = partial(Loner, self.groups[-1]), 1
            self._choose_versions(self.groups[-1])
        elif kind == "view":
            create = partial(Viewer, random.choice((STEADY, STEADY, LATE, FICKLE, FICKLE)))
        elif kind == "line":
            for name in (OUTPUT, DEAD):
                await self._create_unmodelled(name, settings={"max.message.bytes": MAX_MESSAGE_BYTES})
            self.groups.append(Line(stage, kind, random.choice(SUBSCRIPTIONS[:2])))
            create = partial(Transformer, self.groups[-1])
        elif kind == "pipeline":
            (output,) = (await self.operator.create("output", 1, {"retention.ms": -1})).partitions
            self.groups.append(Pipeline(stage, kind, random.choice(SUBSCRIPTIONS[:3]), output))
            create = partial(Copier, self.groups[-1])
        elif kind == "crew":
            await self._create_unmodelled(DEAD)
            await self.operator.configure_queue(kind)
            self.queues.append(Crew(stage, kind, random.choice(SUBSCRIPTIONS[:2] + SUBSCRIPTIONS[3:])))
            create, count = partial(CrewMember, self.queues[-1]), random.randint(1, 2)
        else:
            await self.operator.configure_queue(kind)
            self.queues.append(Queue(kind, random.choice(SUBSCRIPTIONS)))
            create, count = partial(Worker, self.queues[-1]), random.randint(1, 2)
        self.readers += [Service(stage, f"{kind}{number}", create) for number in range(count)]

    async def _deploy_archive(self):
        stage, partitions = self.stage, self.random.randint(2, 3)
        await self._create_unmodelled(DEAD, partitions)
        await self._create_unmodelled(OUTPUT)
        self.archive = Archive(stage, self.kind, partitions)
        await self._create_unmodelled(DOCUMENTS, settings=DOCUMENT_SETTINGS)
        await self.archive.write_documents()
        self.writers.append(Service(stage, "rejecter", partial(Rejecter, self.archive)))
        self.writers.append(Service(stage, "transactor", partial(TransactionalRejecter, self.archive)))
        self.readers.append(Service(stage, "replayer", partial(Replayer, self.archive)))

    async def _deploy_webhooks(self):
        stage, max_attempts = self.stage, self.random.choice((None, None, None, 1, 3, 3, 8))
        # Without a limit, a job that always fails rightly keeps its whole batch waiting.
        stage.has_batches = max_attempts is not None and self.world.chance(0.5)
        await self._create_unmodelled(DEAD)
        await self.operator.configure_queue(self.kind)
        queue = Webhooks(stage, self.kind, max_attempts)
        self.world.trace("max_attempts:", max_attempts)
        self.queues.append(queue)
        await Deployments(stage, self.operator, queue).run()
        self.writers.append(Service(stage, "writer", Writer))
        self.readers.append(Service(stage, "caller", partial(Caller, queue)))

    async def _create_unmodelled(self, name, partitions=1, settings=()):
        """The model would take outputs and dead letters for invented records."""
        await self.operator.create(name, partitions, {"retention.ms": -1, **dict(settings)})
        del self.world.model.topics[name]

    def _choose_versions(self, group):
        """Without topic ids and leader epochs, no client can notice a new topic, a truncation or a stale leader."""
        if group.protocol != "consumer" and FICKLE not in group.topics and self.world.chance(0.3):
            self.world.trace("servers have old versions")
            self.stage.network.versions = network.OLD_VERSIONS
            if self.cluster:
                self.cluster.kinds = [one for one in self.cluster.kinds if one not in cluster.NEED_EPOCHS]

    async def _interrupt(self):
        while True:
            await asyncio.sleep(self.random.uniform(0, 50))
            self.random.choice(self.writers + self.readers * 2).interrupt()

    def _choose_processor(self, is_suitable=lambda _: True):
        """Return an application of `process` that owns partitions, or None."""
        owners = list(filter(is_suitable, self.groups[0].owners())) if self.kind == "workshop" else []
        return self.random.choice(owners) if owners else None

    async def _storm(self, seconds):
        world, stage = self.world, self.stage
        stage.disturbed_until = math.inf
        if owner := self._choose_processor():
            await owner.cut_off_with_backlog()
        if self.kind == "line":
            await self._leave_commits_in_doubt()
        if self.kind == "crew":
            await self.queues[0].lose_locks()
        disturbing = [world.loop.spawn(self._disturb_network())]
        disturbing += [world.loop.spawn(self.cluster.disturb())] if self.cluster else []
        # The real broker's faults affect all nodes at once, and would hide those of single nodes.
        has_broker_faults = not (self.cluster and world.chance(0.7))
        if self.cluster:
            self.cluster.has_broker_faults = has_broker_faults
        await (self.faults.inject(seconds) if has_broker_faults else asyncio.sleep(seconds))
        for task in disturbing:
            task.cancel()
        if self.cluster:
            await self.cluster.heal()
        stage.network.heal()
        self.faults.heal()
        await self._start_broker()
        await asyncio.sleep(max(0, world.threads.busy_until - world.loop.now))
        if world.device.has_failed_sync:  # the only fault that may need a restart
            require(await self.faults.restart() is None, "startup failed")
        stage.disturbed_until = world.loop.now

    async def _leave_commits_in_doubt(self):
        """The members keep their partitions meanwhile, so no rebalance decides for them what is committed."""
        for seconds in (25, 70):  # beyond either `api_timeout_ms`
            self.stage.network.lost_commit_responses()
            await asyncio.sleep(seconds)
            self.stage.network.heal()
            await asyncio.sleep(5)

    async def _disturb_network(self):
        while self.network_faults:
            await asyncio.sleep(self.random.choice((1, 5, 15, 40)))
            self.stage.network.heal()
            if self.world.chance(0.7):
                name = self.random.choice(self.network_faults)
                self.world.trace("fault:", name)
                getattr(self.stage.network, name)([one for one in self.stage.processes if one.is_alive])

    async def _recover(self):
        """Without a restart, every writer writes again and every group gets through a last record of each partition."""
        world, operator = self.world, self.operator
        if self.kind == "webhooks":
            self.queues[0].let_all_jobs_end()
        await operator.finish()
        await world.eventually(self._check_writers, world.loop.now)
        await asyncio.gather(*(service.stop() for service in self.writers))
        await self._catch_up(self.readers)
        if self.kind == "view":
            await world.eventually(operator.check_transactions_ended)
            await world.eventually(check_views, operator, self.readers)
        if self.archive:
            await world.eventually(operator.check_transactions_ended)
            await world.eventually(self.archive.check_replayed, world.loop.now)
        await asyncio.gather(*(service.stop() for service in self.readers))

    async def _catch_up(self, readers):
        """Wait until the readers have got through a new last record of each partition."""
        self.last_offsets.clear()
        await self.world.eventually(self._check_readers, readers)

    async def _check_writers(self, since):
        for service in self.writers:
            require(service.application and service.application.succeeded_at > since, "no progress", service.describe())

    async def _check_readers(self, readers):
        services = ", ".join(service.describe() for service in readers)
        behind = [one for reader in self.groups + self.queues for one in await self._behind(reader)]
        require(not behind, "no progress", behind, "are not finished by", services)
        if self.kind in CREW_KINDS:  # jobs have no order, so the last one says nothing about the others
            for partition in self.world.model.partitions():
                await self.operator.must(self.operator.read_stable, partition)
            left = self.queues[0].not_accepted(self.queues[0].waiting_jobs())
            require(not left, "no progress", left, "are not accepted by", services)

    async def _behind(self, reader):
        operator, behind = self.operator, []
        partitions = [one for name in reader.topics for one in self.world.model.partitions(name)]
        for partition in partitions[:1] if reader.name == "loner" else partitions:
            if partition not in self.last_offsets:
                await operator.must(operator.append, partition)
                self.last_offsets[partition] = partition.end_offset - 1
            last = self.last_offsets[partition]
            if isinstance(reader, Queue):
                is_finished = (partition.topic.topic_id, partition.index, last) in reader.confirmed
            else:
                is_finished = await operator.must(operator.committed_offset, reader.name, partition) > last
            behind += [] if is_finished else [partition]
        return behind

    async def _audit(self):
        await self.world.eventually(self.operator.check_transactions_ended)
        for partition in self.world.model.partitions():
            await self.operator.audit(partition)
        logs = {(topic.topic_id, one.index): one for topic in self.stage.topics for one in topic.partitions}
        for gap in self.stage.gaps:
            if gap.log in logs:
                gap.check(logs[gap.log])
        if self.archive:
            await self.archive.check_results()
        for group in self.groups + self.queues:
            if isinstance(group, Workshop | Crew):
                await check_dead_letters(self.stage, group.dead_letters)
            if isinstance(group, Crew):
                await group.promise.check()
            if isinstance(group, Line):
                inputs = [one for name in group.topics for one in self.world.model.partitions(name)]
                read = partial(self.operator.must, self.operator.committed_offset, group.name)
                await group.check_results(self.stage, {one: await read(one) for one in inputs})
            if isinstance(group, Pipeline):
                group.check_output([one for name in group.topics for one in self.world.model.partitions(name)])
