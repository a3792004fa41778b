"""A standalone consumer, and the members of classic, consumer and streams groups."""

import asyncio
from contextlib import suppress

from ottla import errors
from ottla.common.protocol.codec import decode
from ottla.common.protocol.internal.consumer_protocol import ConsumerProtocolAssignment
from ottla.common.protocol.internal.framing import encode_versioned
from tests.simulation.clients.client import FETCH_BYTES, GROUP, Client, check_exists, topics_field
from tests.simulation.leases import Leases
from tests.simulation.model import require
from tests.simulation.network import check
from tests.support.group_wire import subscription
from tests.support.share import build
from tests.support.streams import subtopology, topology

REBALANCE_TIMEOUT_MS = 30_000
CLASSIC_SESSION_TIMEOUT_MS = 20_000


class Consumer(Client):
    """Reads any partition, and commits offsets without joining its group."""

    def reset(self):
        self.positions = {}

    async def step(self):
        partition = self.choose_partition()
        self.positions[partition], _ = await self.fetch(
            partition,
            self.positions.get(partition, 0),
            max_bytes=self.random.choice((200, FETCH_BYTES)),
            max_wait_ms=self.random.choice((0, 3_000)),
        )
        if self.world.chance(0.5):
            await self.check_committed_offsets(self.name, partition.topic)
            await self.commit_offset(self.name, partition)
        elif self.world.chance(0.1):
            await self._delete_group()

    async def _delete_group(self):
        deletions = [one.new_offset_deletion(self.name) for one in self.model.partitions() if self.name in one.commits]
        (result,) = (await self.call("DELETE_GROUPS", groups_names=[self.name])).results
        if result.error_code != errors.GroupIdNotFound.code:
            check(result.error_code)
            for deletion in deletions:
                deletion.is_acknowledged = True


class SessionConsumer(Client):
    """Follows one topic in an incremental fetch session, which must report every partition that has new records."""

    def reset(self):
        self.positions, self.sent = {}, {}
        self.session = (0, 0)

    async def step(self):
        self.positions = self.positions or dict.fromkeys(self.choose_partition().topic.partitions, 0)
        partitions = list(self.positions)
        stable = {one: one.stable_offset for one in partitions}
        ends = {one: one.end_offset for one in partitions}
        (session_id, epoch), self.session = self.session, (0, 0)
        topics = [
            topics_field(one, fetch_offset=offset, partition_max_bytes=FETCH_BYTES)[0]
            for one, offset in self.positions.items()
            if not epoch or self.sent[one] != offset
        ]
        self.sent = dict(self.positions)
        session = {"session_id": session_id, "session_epoch": epoch}
        response = await self.call("FETCH", isolation_level=1, min_bytes=1, max_wait_ms=2_000, topics=topics, **session)
        check_exists(partitions[0])
        check(response.error_code)
        results = [result for topic in response.responses for result in topic.partitions]
        if "ottla.queued.max.response.bytes" in self.world.settings and any(result.records for result in results):
            results = [result for result in results if result.records or result.error_code]  # the rest may not have fit
            stable = {partitions[result.partition_index]: 0 for result in results}
        for result in results:
            one = partitions[result.partition_index]
            self.positions[one], _ = await self.observe_fetch(one, self.sent[one], result, ends[one])
            del stable[one]
        require(all(self.sent[one] >= offset for one, offset in stable.items()), "missed records", self.sent, stable)
        self.session = (response.session_id, epoch + 1)


class Group:
    """Members of one type that subscribe to one topic name."""

    has_offsets = True

    def __init__(self, world, name, member_class, topic_name, size):
        self.model = world.model
        self.name = name
        self.topic_name = topic_name
        self.is_classic = member_class is ClassicMember
        self.is_finishing = False
        self.leases = Leases(world.loop)
        self.members = [member_class(world, f"{name}.{number}", self) for number in range(size)]

    def partitions(self):
        return self.model.partitions(self.topic_name)

    def assignments(self):
        return [member.assigned_partitions() for member in self.members if member.is_alive]

    async def check_liveness(self):
        """Each partition belongs to exactly one live member, and their shares are even."""
        if assignments := self.assignments():
            owned = sorted((one for assigned in assignments for one in assigned), key=lambda one: one.index)
            sizes = list(map(len, assignments))
            is_fair = owned == self.partitions() and max(sizes) - min(sizes) <= 1
            require(is_fair, "unfair assignment", self.name, assignments, "of", self.partitions())


class Member(Client):
    RESETTING_ERRORS = (
        errors.UnknownMemberId,
        errors.FencedMemberEpoch,
        errors.StaleMemberEpoch,
        errors.IllegalGeneration,
        errors.GroupIdNotFound,
        errors.UnreleasedInstanceId,
        errors.FencedInstanceId,
    )
    LEASE_MS = REBALANCE_TIMEOUT_MS
    """The shorter of the session and rebalance timeouts."""

    def __init__(self, world, name, group):
        self.group = group
        self.instance_id = name if world.chance(0.2) else None
        self.uses_pattern = world.chance(0.3)
        self.member_id = f"{name}.{next(world.model.serials)}"
        super().__init__(world, name)

    def start(self):
        if self.instance_id is not None:
            self.group.leases.end(self.member_id)
        self.member_id = f"{self.name}.{next(self.model.serials)}"
        super().start()

    def reset(self):
        self.epoch = 0
        self.assignment = []

    @property
    def identity(self):
        """The member's request fields, under the names of every API."""
        epochs = dict.fromkeys(("member_epoch", "generation_id", "generation_id_or_member_epoch"), self.epoch)
        instance = dict.fromkeys(("instance_id", "group_instance_id"), self.instance_id)
        return {"member_id": self.member_id, **epochs, **instance}

    async def send(self, api_name, **fields):
        return await self.call(api_name, group_id=self.group.name, **self.identity | fields)

    async def step(self):
        if not self.epoch:
            await self.find_coordinator(GROUP, self.group.name)
        elif self.world.chance(0.05) and not self.group.is_finishing:  # a stall, often just short of a timeout
            await asyncio.sleep(self.random.uniform(0.5, 0.9) * self.LEASE_MS / 1000)
        await self._renew_lease()
        if partitions := self.assigned_partitions():
            await self.consume(partitions)

    async def _renew_lease(self):
        leases, sent_at, member_id = self.group.leases, self.world.loop.now, self.member_id
        leases.report(member_id, self.owned())
        try:
            await self.heartbeat()
        except errors.UnknownMemberId, errors.GroupIdNotFound:
            require(not leases.holds(member_id), "evicted too early", member_id)
            raise
        leases.grant(self.member_id, self.owned(), sent_at + self.LEASE_MS / 1000)

    async def consume(self, partitions):
        partition = self.random.choice(partitions)
        if self.world.chance(0.15):
            await self._check_offset_is_kept(partition)
        elif self.world.chance(0.3) and not self.group.is_finishing:
            await self.commit_offset(self.group.name, partition, **self.identity)
        elif self.world.chance(0.03):
            await self._check_is_fenced(partition)

    async def _check_offset_is_kept(self, partition):
        commits = [one for one in partition.commits.get(self.group.name, ()) if one.is_acknowledged]
        response = await self.call("OFFSET_FETCH", 7, group_id=self.group.name, topics=topics_field(partition))
        check_exists(partition)
        check(response.error_code)
        (result,) = response.topics[0].partitions
        check(result.error_code)
        if commits and self.group.leases.is_subscribed_since(commits[-1].sent_at):
            require(result.committed_offset >= 0, "offset expired too early", self.group.name, partition)
            if self.group.is_classic:  # its retention starts only when it becomes empty
                commits[-1].timestamp_ms = self.world.loop.wall_ms()

    async def _check_is_fenced(self, partition):
        """A commit with another epoch is refused. Only a classic group refuses every earlier one."""
        epoch = self.epoch - 1 if self.group.is_classic else self.epoch + 1_000
        with suppress(*self.RESETTING_ERRORS):
            identity = self.identity | {"generation_id_or_member_epoch": epoch}
            await self.commit_offset(self.group.name, partition, **identity)
            require(False, "unfenced commit", self.member_id, "in epoch", epoch, "of", self.epoch)


class ClassicMember(Member):
    LEASE_MS = CLASSIC_SESSION_TIMEOUT_MS

    def reset(self):
        if self.instance_id is not None:
            self.group.leases.end(self.member_id)
        super().reset()
        self.member_id = ""
        self.must_join = True
        self.joined_partitions = []

    def assigned_partitions(self):
        return [one for one in self.group.partitions() if one.index in self.assignment]

    def owned(self):
        """The assignment has names, which may mean a deleted topic."""
        current = [one for one in self.joined_partitions if not one.topic.is_deleted]
        return {(one.topic.topic_id, one.index) for one in current if one.index in self.assignment}

    async def step(self):
        try:
            await super().step()
        except errors.RebalanceInProgress, errors.IllegalGeneration:
            self.must_join, self.assignment = True, []

    async def heartbeat(self):
        if self.must_join or self.joined_partitions != self.group.partitions():
            await self._join()
        else:
            check((await self.send("HEARTBEAT")).error_code)

    async def _join(self):
        self.must_join, self.assignment = True, []
        self.group.leases.report(self.member_id, set())
        self.joined_partitions = self.group.partitions()
        joined = await self.send(
            "JOIN_GROUP",
            session_timeout_ms=CLASSIC_SESSION_TIMEOUT_MS,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            protocol_type="consumer",
            protocols=[{"name": "roundrobin", "metadata": subscription(self.group.topic_name)}],
        )
        if joined.error_code == errors.MemberIdRequired.code:
            self.member_id = joined.member_id
            return await self._join()
        check(joined.error_code)
        self.member_id, self.epoch = joined.member_id, joined.generation_id
        count, size = len(self.joined_partitions), len(joined.members)
        assignments = [
            {"member_id": member.member_id, "assignment": self._encode(range(number, count, size))}
            for number, member in enumerate(joined.members)
        ]
        synced = await self.send("SYNC_GROUP", version=4, assignments=assignments)
        check(synced.error_code)
        require(synced.assignment, "empty assignment", self.name)
        assigned = decode(ConsumerProtocolAssignment, 0, memoryview(synced.assignment)[2:]).assigned_partitions
        self.assignment = [index for topic in assigned for index in topic.partitions]
        self.must_join = joined.skip_assignment  # a static leader cannot know if the topic grew while it was away
        return None

    def _encode(self, indexes):
        topics = [{"topic": self.group.topic_name, "partitions": list(indexes)}] if indexes else []
        return encode_versioned(build(ConsumerProtocolAssignment, {"assigned_partitions": topics}), 0)

    async def leave(self):
        self.group.leases.end(self.member_id)
        await self.send("LEAVE_GROUP", member_id="", members=[self.identity])


class ConsumerMember(Member):
    API = "CONSUMER_GROUP_HEARTBEAT"

    def subscription(self):
        if self.uses_pattern:
            return {"subscribed_topic_names": [], "subscribed_topic_regex": f"({self.group.topic_name})"}
        return {"subscribed_topic_names": [self.group.topic_name], "subscribed_topic_regex": ""}

    def owned(self):
        """Also the partitions of deleted topics, which must be revoked in time too."""
        return {(topic["topic_id"], index) for topic in self.assignment for index in topic["partitions"]}

    def assigned_partitions(self):
        owned = ConsumerMember.owned(self)
        return [one for one in self.group.partitions() if (one.topic.topic_id, one.index) in owned]

    async def heartbeat(self):
        response = await self.send(
            self.API,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            topic_partitions=self.assignment,
            **self.subscription(),
        )
        check(response.error_code)
        require(response.member_epoch >= self.epoch, "decreasing epoch", self.member_id, self.epoch, response)
        self.epoch = response.member_epoch
        if response.assignment is not None:
            topics = response.assignment.topic_partitions
            self.assignment = [{"topic_id": one.topic_id, "partitions": list(one.partitions)} for one in topics]

    async def leave(self):
        self.group.leases.end(self.member_id)
        await self.send(self.API, member_epoch=-1)


def any_member(world, name, group):
    """With members of both protocols, a group is upgraded and downgraded as they come and go."""
    return world.random.choice((ClassicMember, ConsumerMember))(world, name, group)


class StreamsMember(ConsumerMember):
    API = "STREAMS_GROUP_HEARTBEAT"
    RESETTING_ERRORS = (*Member.RESETTING_ERRORS, errors.InvalidRequest)  # the topic was recreated with fewer tasks

    def owned(self):
        return {index for task in self.assignment for index in task.partitions}

    def assigned_partitions(self):
        return [one for one in self.group.partitions() if any(one.index in it.partitions for it in self.assignment)]

    async def heartbeat(self):
        response = await self.send(
            self.API,
            rebalance_timeout_ms=REBALANCE_TIMEOUT_MS,
            process_id=self.member_id,
            topology=None if self.epoch else topology(subtopology(self.group.topic_name)),
            active_tasks=self.assignment,
            standby_tasks=[],
            warmup_tasks=[],
        )
        check(response.error_code)
        self.epoch = response.member_epoch
        if response.active_tasks is not None:
            self.assignment = list(response.active_tasks)
