"""Members of a streams group that send one request per call, to Ottla or Kafka."""

from ottla.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla.common.protocol.messages.streams_group_describe import StreamsGroupDescribeRequest
from ottla.common.protocol.messages.streams_group_heartbeat import (
    CopartitionGroup,
    KeyValue,
    StreamsGroupHeartbeatRequest,
    Subtopology,
    TopicInfo,
    Topology,
)
from tests.support.transactions import check, find_coordinators, retrying

NO_DELAYS = {"group.streams.initial.rebalance.delay.ms": "0", "group.streams.assignment.interval.ms": "0"}
NO_TASKS = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}


def subtopology(*sources, reads=None, writes=(), stores=(), joined=False):
    """`reads` maps repartition topics to their partition counts; `joined` copartitions all inputs."""
    repartitioned = [TopicInfo(name=name, partitions=count) for name, count in (reads or {}).items()]
    compacted = [KeyValue(key="cleanup.policy", value="compact")]
    group = CopartitionGroup(
        source_topics=list(range(len(sources))), repartition_source_topics=list(range(len(repartitioned)))
    )
    return Subtopology(
        source_topics=list(sources),
        repartition_source_topics=repartitioned,
        repartition_sink_topics=list(writes),
        state_changelog_topics=[TopicInfo(name=name, topic_configs=compacted) for name in stores],
        copartition_groups=[group] if joined else [],
    )


def topology(*subtopologies, epoch=0):
    for number, one in enumerate(subtopologies):
        one.subtopology_id = str(number)
    return Topology(epoch=epoch, subtopologies=list(subtopologies))


STATEFUL = topology(subtopology("t", stores=["log"]))


def names(rows):
    return {f"{row.subtopology_id}_{partition}" for row in rows for partition in row.partitions}


class Member:
    """Adopts each assignment at once, and acknowledges it in its next heartbeat."""

    def __init__(self, connection, member_id, topology=STATEFUL, *, group="g", instance_id=None, **on_join):
        self.connection = connection
        self.identity = {"group_id": group, "member_id": member_id, "instance_id": instance_id}
        self.on_join = {"topology": topology, "process_id": member_id, "rebalance_timeout_ms": 30_000, **on_join}
        self.reset()

    def reset(self):
        self.epoch = self.endpoint_epoch = 0
        self.tasks, self.statuses = NO_TASKS, {}

    @property
    def active(self):
        return names(self.tasks["active_tasks"])

    @property
    def standby(self):
        return names(self.tasks["standby_tasks"])

    async def send(self, version=1, **fields):
        """Send a heartbeat without acting on the response."""
        known = {"member_epoch": self.epoch, "endpoint_information_epoch": self.endpoint_epoch, **self.tasks}
        joining = self.on_join if fields.get("member_epoch", self.epoch) == 0 else {}
        return await self.connection.request(
            StreamsGroupHeartbeatRequest(**self.identity | known | joining | fields), version
        )

    async def beat(self, **fields):
        response = await self.send(**fields)
        check(response.error_code)
        self.epoch, self.endpoint_epoch = response.member_epoch, response.endpoint_information_epoch
        self.statuses = {status.status_code: status.status_detail for status in response.status}
        if response.active_tasks is not None:
            self.tasks = {role: getattr(response, role) for role in NO_TASKS}
        if self.epoch < 0:
            self.reset()
        return response

    async def commit(self, partition, *, epoch=None, topic="t", version=9):
        """Commit offset 1 and return the error code."""
        rows = [OffsetCommitRequestPartition(partition_index=partition, committed_offset=1)]
        request = OffsetCommitRequest(
            group_id=self.identity["group_id"],
            member_id=self.identity["member_id"],
            generation_id_or_member_epoch=self.epoch if epoch is None else epoch,
            topics=[OffsetCommitRequestTopic(name=topic, partitions=rows)],
        )
        return (await self.connection.request(request, version)).topics[0].partitions[0].error_code


async def describe(connection, group="g"):
    request = StreamsGroupDescribeRequest(group_ids=[group], include_topology_description=True)
    described = (await connection.request(request, 1)).groups[0]
    check(described.error_code)
    described.members.sort(key=lambda member: member.member_id)
    return described


async def settle(*members):
    """Send enough heartbeats to create topics, revoke, release and assign."""
    for _ in range(5):
        for member in members:
            await member.beat()


async def prepare(broker, **partitions):
    """Create the coordinators' topics, and topics with these partition counts."""
    await retrying(find_coordinators, broker)
    for name, count in partitions.items():
        await broker.create(name, partitions=count)
