"""How long each kind of work keeps other clients waiting, with ten times the usual amount of data.

A second connection sends ApiVersions without a pause. The figure is the most CPU time that the broker's event loop used
during one of these requests, so other load on the machine hardly affects it. For compaction, whose thread can hold the
GIL, it is that of all threads.

`python -m benchmarks.stalls WORD` measures only the large groups whose description contains that word. The word
`required` selects retention with required groups.
"""

import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from benchmarks.report import BOLD, Sheet, progress
from benchmarks.systems import SYSTEMS
from benchmarks.target import LoadFailed, Target, own_broker
from benchmarks.wire import TIMEOUT_S, Connection, Frame, fetch_request, produce_request
from ottla.client import sync
from ottla.client.requests.results import all_or_raise
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.streams_group_heartbeat import Subtopology, TopicInfo, Topology
from ottla.common.records.compression import Codec
from ottla.model import EARLIEST_TIMESTAMP, MAX_TIMESTAMP, TopicPartition
from tests.support import wire
from tests.support.batches import batch
from tests.support.group_wire import subscription
from tests.support.ports import find_free_port
from tests.support.share import build

SIZE: Final = 10_000
"""The number of partitions, groups, transactional ids, ACLs and quotas. There are ten times as many producer ids."""
WIDTH: Final = 100
"""Partitions in a topic."""
CHANGES: Final = 1_000
"""ACLs or quotas in one request."""
CONVERTED: Final = 10
"""Batches in a request that are recompressed or converted."""
SEGMENTS: Final = 2_000
SHARE_GROUPS: Final = 1_000
MEMBERS: Final = 1_000
"""In a large group."""
REDEPLOYED: Final = 10
"""Its members that add a topic to their subscription or, in a streams group, move to a new process."""
SCRAPE_ATTEMPTS: Final = 10
COMPACTION: Final = "Compaction of such a batch"
PIPELINED: Final = 250
TARGET_MS: Final = 100
SYSTEM: Final = "ottla-os"
SETTINGS: Final = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "log.retention.check.interval.ms=2000",
    "log.initial.task.delay.ms=0",
    "log.flush.offset.checkpoint.interval.ms=2000",
    "log.cleaner.backoff.ms=2000",
    "group.streams.initial.rebalance.delay.ms=0",
    "offsets.retention.check.interval.ms=2000",
    "producer.id.expiration.check.interval.ms=2000",
    "transaction.remove.expired.transaction.cleanup.interval.ms=2000",
    "metadata.log.max.snapshot.interval.ms=20000",
)
GROUP_KINDS: Final = ("consumer", "share", "streams")
GROUP_SETTINGS: Final = (
    *(f"group.{kind}.{bound}session.timeout.ms=1800000" for kind in GROUP_KINDS for bound in ("", "max.")),
    *(f"group.{kind}.max.size={MEMBERS}" for kind in GROUP_KINDS),
    "group.streams.num.standby.replicas=1",
    "group.initial.rebalance.delay.ms=1000",
)
POLL_SECONDS: Final = 0.5
BACKGROUND_SECONDS: Final = 21.0
VERSIONS: Final = {"PRODUCE": 12, "FETCH": 12, "OFFSET_COMMIT": 9, "OFFSET_FETCH": 9, "INIT_PRODUCER_ID": 5}
"""Where the latest version is unstable or needs topic ids."""
TOPICS: Final = [f"t{number}" for number in range(SIZE // WIDTH)]
NAMES: Final = [f"n{number}" for number in range(SIZE)]

type Work = Callable[[], object]


def _frame(api: str, **fields: Any) -> Frame:
    declared = API[ApiKey[api]]
    return Frame(build(declared.request, fields), VERSIONS.get(api, declared.max_version))


def _batches(topics: Iterable[str], partitions: int, records: bytes) -> Frame:
    wanted = {topic: dict.fromkeys(range(partitions), records) for topic in topics}
    return Frame(wire.produce_request(wanted), VERSIONS["PRODUCE"])


def _each_partition(topics: Iterable[str] = TOPICS, **fields: Any) -> list[dict[str, Any]]:
    """Return a `topics` array with the field names of all APIs; `build` ignores those of the others."""
    rows = [{"partition": it, "partition_index": it, **fields} for it in range(WIDTH)]
    return [{"name": name, "topic": name, "partitions": rows} for name in topics]


class _Audit:
    def __init__(self, target: Target, connection: Connection, http_port: int) -> None:
        self._target = target
        self._connection = connection
        self._http_port = http_port

    def send(self, frames: Iterable[Frame]) -> None:
        frames = iter(frames)
        while chunk := list(islice(frames, PIPELINED)):
            self._connection.send(*chunk)
            responses = [self._connection.receive() for _ in chunk]
            if len(responses[0]) < 1000 and getattr(chunk[0].decode(responses[0]), "error_code", 0):
                raise LoadFailed(f"a request failed: {chunk[0].decode(responses[0])}")

    def call(self, api: str, **fields: Any) -> tuple[str, Work]:
        return API[ApiKey[api]].name, partial(self.send, [_frame(api, timeout_ms=TIMEOUT_S * 1000, **fields)])

    def in_parts(self, api: str, field: str, rows: list[Any]) -> tuple[str, Work]:
        frames = [_frame(api, **{field: rows[start : start + CHANGES]}) for start in range(0, len(rows), CHANGES)]
        return f"{API[ApiKey[api]].name}, {CHANGES:,} in a request", partial(self.send, frames)

    def scrape(self) -> None:
        """On a busy machine a scrape can time out. It goes on in the broker, and the next attempt waits for it."""
        url = f"http://127.0.0.1:{self._http_port}/metrics"
        for _ in range(SCRAPE_ATTEMPTS):
            try:
                with build_opener(ProxyHandler({})).open(url, None, TIMEOUT_S) as page:
                    page.read()
                return
            except HTTPError as error:
                progress(f"scrape: {error.read().decode().strip()}")
        raise LoadFailed("no scrape succeeded")

    def compressed(self) -> Iterator[tuple[str, Work]]:
        topic = self._target.create_topic("compressed", WIDTH)
        large = batch(*[b'{"state":"ok"},' * 700] * 2000, codec=Codec.ZSTD)
        keys, headers = [b"%d" % (it % 199_000) for it in range(200_000)], tuple((f"h{it}", b"ab") for it in range(12))
        many = batch(*[b"ok"] * len(keys), keys=keys, codec=Codec.ZSTD, headers=headers)
        yield (
            f"Produce, {WIDTH} batches that decompress to 20 MB",
            partial(self.send, [_batches([topic], WIDTH, large)]),
        )
        for name, timestamp in (("a time", 0), ("the newest record", MAX_TIMESTAMP)):
            _, work = self.call("LIST_OFFSETS", replica_id=-1, topics=_each_partition([topic], timestamp=timestamp))
            yield f"ListOffsets for {name} in those", work
        for name, configs in (("gzip", {"compression.type": "gzip"}), ("jafka", {"ottla.format": "jafka"})):
            topic = self._target.create_topic(name, CONVERTED, configs)
            yield f"Produce, {CONVERTED} of those to a {name} topic", partial(self._produce, topic, CONVERTED, large)
        topic = self._target.create_topic("many", 1)
        yield "Produce, one batch of 200,000 records with 12 headers", partial(self.send, [_batches([topic], 1, many)])
        yield (
            "ListOffsets in it",
            self.call("LIST_OFFSETS", topics=_each_partition([topic], timestamp=MAX_TIMESTAMP))[1],
        )
        self.send([self._commit("lagging", ["many", "compressed"])])
        yield "Metrics scrape, with a group's lag in both", self.scrape
        topic = self._target.create_topic("compacted", 1, {"cleanup.policy": "compact", "segment.ms": "1"})
        self.send([_batches([topic], 1, many)])
        yield COMPACTION, partial(self._compact, topic, len(many))

    def _produce(self, topic: str, partitions: int, records: bytes) -> None:
        self._connection.send(frame := _batches([topic], partitions, records))
        rows = frame.decode(self._connection.receive()).responses[0].partition_responses
        if errors := {row.error_code for row in rows if row.error_code}:
            raise LoadFailed(f"Produce to {topic} failed with {errors}")

    def _compact(self, topic: str, size_bytes: int) -> None:
        """Roll the segment, and wait until its batch has lost its first record."""
        self.send([_batches([topic], 1, batch(b"next", key=b"next"))])
        fetch, deadline = Frame(fetch_request({topic: {0: 0}}), VERSIONS["FETCH"]), time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            self._connection.send(fetch)
            first = wire.batches_of(fetch.decode(self._connection.receive()).responses[0].partitions[0])[0]
            if first.size_in_bytes != size_bytes:
                return
            time.sleep(1)
        raise LoadFailed(f"{topic} was not compacted")

    def partitions(self) -> Iterator[tuple[str, Work]]:
        indexes = [{"topic": name, "name": name, "partitions": list(range(WIDTH))} for name in TOPICS]
        new = [{"name": name, "num_partitions": WIDTH, "replication_factor": 1} for name in TOPICS]
        yield self.call("CREATE_TOPICS", topics=new)
        yield "Produce", partial(self.send, [_batches(TOPICS, WIDTH, batch(bytes(1000)))])
        yield self.call("FETCH", replica_id=-1, topics=_each_partition(partition_max_bytes=1 << 20), session_epoch=0)
        yield self.call("METADATA", topics=None)
        yield self.call("DESCRIBE_TOPIC_PARTITIONS", topics=[])
        yield self.call("LIST_OFFSETS", topics=_each_partition(timestamp=0))
        yield self.call("OFFSET_FOR_LEADER_EPOCH", topics=_each_partition(leader_epoch=0))
        yield self.call("DESCRIBE_LOG_DIRS", topics=None)
        yield self.call("DESCRIBE_CONFIGS", resources=[{"resource_type": 2, "resource_name": it} for it in TOPICS])
        yield self.call("ELECT_LEADERS", topic_partitions=indexes)
        yield self.call("LIST_PARTITION_REASSIGNMENTS", topics=None)
        yield self.call("DELETE_RECORDS", topics=_each_partition(offset=1))
        change = {
            "resource_type": 4,
            "resource_name": "",
            "configs": [{"name": "log.retention.ms", "value": "9999999"}],
        }
        yield self.call("INCREMENTAL_ALTER_CONFIGS", resources=[change])

    def groups(self) -> Iterator[tuple[str, Work]]:
        yield "OffsetCommit", partial(self.send, [self._commit("wide", TOPICS)])
        yield self.call("OFFSET_FETCH", groups=[{"group_id": "wide", "topics": None}])
        member = {"group_id": "joined", "member_id": "m", "rebalance_timeout_ms": 60_000, "topic_partitions": []}
        yield self.call("CONSUMER_GROUP_HEARTBEAT", subscribed_topic_names=TOPICS, **member)
        yield self.call("CONSUMER_GROUP_DESCRIBE", group_ids=["joined"])
        self.send(self._commit(name, TOPICS[:1], 1) for name in NAMES)
        yield self.call("LIST_GROUPS")
        yield self.call("DESCRIBE_GROUPS", groups=NAMES)

    def other_groups(self) -> Iterator[tuple[str, Work]]:
        yield self.call("SHARE_GROUP_HEARTBEAT", group_id="shared", member_id="m", subscribed_topic_names=TOPICS)
        yield "Initializing its share state", partial(time.sleep, 5)
        yield self.call("DESCRIBE_SHARE_GROUP_OFFSETS", groups=[{"group_id": "shared", "topics": None}])
        self._connection.send(metadata := _frame("METADATA", topics=[{"name": name} for name in TOPICS]))
        rows = [{"partition_index": it} for it in range(WIDTH)]
        topics = [
            {"topic_id": it.topic_id, "partitions": rows} for it in metadata.decode(self._connection.receive()).topics
        ]
        yield self.call("SHARE_FETCH", group_id="shared", member_id="m", topics=topics, max_records=500, batch_size=500)
        member: dict[str, Any] = {"member_id": "m", "subscribed_topic_names": ["many"]}
        self.send(_frame("SHARE_GROUP_HEARTBEAT", group_id=f"share-{it}", **member) for it in range(SHARE_GROUPS))
        topology = Topology(subtopologies=[Subtopology(subtopology_id=it, source_topics=[it]) for it in TOPICS])
        member = {"group_id": "streams", "member_id": "m", "process_id": "p", "rebalance_timeout_ms": 60_000}
        tasks: dict[str, Any] = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}
        yield self.call("STREAMS_GROUP_HEARTBEAT", topology=topology, **member, **tasks)
        yield self.call("STREAMS_GROUP_DESCRIBE", group_ids=["streams"])

    def producers(self) -> Iterator[tuple[str, Work]]:
        fields = {"producer_epoch": 0, "base_sequence": 0}
        self.send(Frame(produce_request("many", [0], producer_id=it, **fields), 12) for it in range(10 * SIZE))
        yield self.call("DESCRIBE_PRODUCERS", topics=[{"name": "many", "partition_indexes": [0]}])
        self._find_coordinator(1)
        self.send(_frame("INIT_PRODUCER_ID", transactional_id=name, transaction_timeout_ms=60_000) for name in NAMES)
        yield self.call("LIST_TRANSACTIONS")
        yield self.call("DESCRIBE_TRANSACTIONS", transactional_ids=NAMES)

    def security(self) -> Iterator[tuple[str, Work]]:
        acl = {"resource_type": 2, "resource_pattern_type": 3, "host": "*", "operation": 3, "permission_type": 3}
        acls = [{"resource_name": name, "principal": "User:a", **acl} for name in NAMES]
        yield self.in_parts("CREATE_ACLS", "creations", acls)
        yield self.call("DESCRIBE_ACLS", **_ANY_ACL)
        quota = [{"key": "producer_byte_rate", "value": 1e9}]
        entries = [{"entity": [{"entity_type": "user", "entity_name": name}], "ops": quota} for name in NAMES]
        yield self.in_parts("ALTER_CLIENT_QUOTAS", "entries", entries)
        yield self.call("DESCRIBE_CLIENT_QUOTAS")

    def everything(self) -> Iterator[tuple[str, Work]]:
        yield "Metrics scrape", self.scrape
        yield "Retention, expirations, checkpoints and a metadata snapshot", partial(time.sleep, BACKGROUND_SECONDS)
        yield self.call("DELETE_ACLS", filters=[_ANY_ACL])
        yield self.call("DELETE_GROUPS", groups_names=NAMES)
        yield self.call("DELETE_TOPICS", topics=[{"name": name} for name in TOPICS])

    def _commit(self, group: str, topics: list[str], partitions: int = WIDTH) -> Frame:
        if group == "lagging":
            self._find_coordinator(0)
        rows = [{"partition_index": it, "committed_offset": 0} for it in range(partitions)]
        return _frame("OFFSET_COMMIT", group_id=group, topics=[{"name": name, "partitions": rows} for name in topics])

    def _find_coordinator(self, key_type: int) -> None:
        """Have the coordinator's topic created."""
        self.send([_frame("FIND_COORDINATOR", key_type=key_type, coordinator_keys=["any"])])
        time.sleep(1)


class _LargeGroups(_Audit):
    """Groups that form, begin a rolling deployment and lose a member. Their first member at first owns everything."""

    def all(self) -> Iterator[tuple[str, Work]]:
        for name in (*TOPICS, "added", *(f"{it}-changelog" for it in TOPICS[:10])):
            self._target.create_topic(name, WIDTH)
        self._find_coordinator(0)
        for kind, form, describe, unit, counts in (
            ("Classic", self._classic, "DESCRIBE_GROUPS", "subscriptions", (1, MEMBERS)),
            (
                "Uniform",
                partial(self._consumer, "uniform"),
                "CONSUMER_GROUP_DESCRIBE",
                "subscriptions",
                (1, 2, MEMBERS),
            ),
            ("Range", partial(self._consumer, "range"), "CONSUMER_GROUP_DESCRIBE", "subscriptions", (1, MEMBERS)),
            ("Share", self._share, "SHARE_GROUP_DESCRIBE", "subscriptions", (1, 2, MEMBERS)),
            ("Streams", self._streams, "STREAMS_GROUP_DESCRIBE", "processes", (1, 30, MEMBERS)),
        ):
            for count in counts:
                name = f"{kind} group, {MEMBERS:,} members, {unit}: {count:,}"
                yield name, partial(form, name, count)
                yield f"{name}, described", self.call(describe, groups=[name], group_ids=[name])[1]

    def _classic(self, group: str, variants: int) -> None:
        """The broker only relays subscriptions and assignments, and stores them in one record."""
        fields: dict[str, Any] = {"group_id": group, "protocol_type": "consumer", "protocol_name": "range"}
        with ExitStack() as stack:
            connections = [stack.enter_context(Connection(self._target.address)) for _ in range(MEMBERS)]
            for number, connection in enumerate(connections):
                protocols = [{"name": "range", "metadata": subscription(*_subscription(number, variants))}]
                timeouts = {"session_timeout_ms": TIMEOUT_S * 1000, "rebalance_timeout_ms": TIMEOUT_S * 1000}
                member = {"group_instance_id": f"m{number}", "protocols": protocols}
                connection.send(join := _frame("JOIN_GROUP", **fields, **member, **timeouts))
                time.sleep(0.003)  # as when they learn of a rebalance from their heartbeats
            leader = max((join.decode(it.receive()) for it in connections), key=lambda it: len(it.members))
        if len(leader.members) != MEMBERS:
            raise LoadFailed(f"{group} has {len(leader.members)} members")
        fields |= {"member_id": leader.member_id, "generation_id": leader.generation_id}
        assignments = [{"member_id": it.member_id, "assignment": bytes(150)} for it in leader.members]
        self.send([_frame("SYNC_GROUP", assignments=assignments, **fields)])

    def _consumer(self, assignor: str, group: str, variants: int) -> None:
        fields = {"server_assignor": assignor, "topic_partitions": []}
        members = [{"subscribed_topic_names": _subscription(it, variants), **fields} for it in range(MEMBERS)]
        self._form("CONSUMER", group, members)

    def _share(self, group: str, variants: int) -> None:
        self._form("SHARE", group, [{"subscribed_topic_names": _subscription(it, variants)} for it in range(MEMBERS)])

    def _streams(self, group: str, process_count: int) -> None:
        """All members have one topology, a tenth of it stateful. Processes differ in size."""
        subtopologies = [Subtopology(subtopology_id=it, source_topics=[it]) for it in TOPICS]
        for one in subtopologies[:10]:
            one.state_changelog_topics = [TopicInfo(name=f"{one.subtopology_id}-changelog")]
        fields = {"topology": Topology(subtopologies=subtopologies)}
        tasks: dict[str, Any] = {"active_tasks": [], "standby_tasks": [], "warmup_tasks": []}
        processes = [min(int(it**0.5), process_count - 1) if process_count < MEMBERS else it for it in range(MEMBERS)]
        self._form("STREAMS", group, [{"process_id": f"p{it}", **fields, **tasks} for it in processes])

    def _form(self, kind: str, group: str, members: list[dict[str, Any]]) -> None:
        heartbeat = partial(_frame, f"{kind}_GROUP_HEARTBEAT", group_id=group, rebalance_timeout_ms=TIMEOUT_S * 1000)
        joins = [heartbeat(member_id=f"m{number}", **fields) for number, fields in enumerate(members)]
        leave = heartbeat(member_id=f"m{MEMBERS // 2}", member_epoch=-1)
        redeployed = [heartbeat(member_id=f"m{it}", **_redeployed(members[it])) for it in range(1, 1 + REDEPLOYED)]
        epoch = self._await_epoch(joins[0], 1)
        for frames, changes in ((joins, MEMBERS - 1), (joins, 0), (redeployed, REDEPLOYED), ([leave], 1)):
            self.send(frames)
            epoch = self._await_epoch(joins[0], epoch + changes)

    def _await_epoch(self, join: Frame, epoch: int) -> int:
        """Repeat a member's join until it has reached `epoch`, and return its epoch. For 1, await its first work."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            self._connection.send(join)
            response = join.decode(self._connection.receive())
            if response.error_code:
                raise LoadFailed(f"a heartbeat failed: {response}")
            work = response.active_tasks if hasattr(response, "active_tasks") else response.assignment.topic_partitions
            if response.member_epoch >= epoch and (work or epoch > 1):
                return int(response.member_epoch)
            time.sleep(POLL_SECONDS)
        raise LoadFailed(f"no assignment of epoch {epoch} after {TIMEOUT_S} s")


def _redeployed(member: dict[str, Any]) -> dict[str, Any]:
    if "process_id" in member:
        return member | {"process_id": "new"}
    return member | {"subscribed_topic_names": [*member["subscribed_topic_names"], "added"]}


def _subscription(member: int, variants: int) -> list[str]:
    """Return one of `variants` subscriptions. The first has all topics, and each other lacks two."""
    variant, count = member % variants, len(TOPICS)
    omitted = (variant % count, (variant + 1 + variant // count) % count) if variant else ()
    return [name for number, name in enumerate(TOPICS) if number not in omitted]


_ANY_ACL: Final = {
    **dict.fromkeys(("resource_type_filter", "pattern_type_filter", "operation", "permission_type"), 1),
    **dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter")),
}


def _cpu_ns(pid: int, *, of_all_threads: bool) -> int:
    paths = Path(f"/proc/{pid}").glob("task/*/schedstat") if of_all_threads else [Path(f"/proc/{pid}/schedstat")]
    return sum(int(path.read_text().split()[0]) for path in paths)


def _longest_wait_ms(target: Target, work: Work, *, of_all_threads: bool) -> float:
    cpu_ns = partial(_cpu_ns, target.server.process.pid, of_all_threads=of_all_threads)
    probe, longest = _frame("API_VERSIONS"), 0
    with Connection(target.address) as other, ThreadPoolExecutor(1) as thread:
        running = thread.submit(work)
        before = cpu_ns()
        while not running.done():
            other.send(probe)
            other.receive()
            after = cpu_ns()
            longest, before = max(longest, after - before), after
            time.sleep(0.001)
        running.result()
    return longest / 1e6


def _put(sheet: Sheet, target: Target, name: str, work: Work) -> None:
    wait_ms = _longest_wait_ms(target, work, of_all_threads=name == COMPACTION)
    sheet.put(SYSTEM, f"{BOLD}{name}{BOLD}" if wait_ms > TARGET_MS else name, wait_ms)
    progress(f"{name}: {wait_ms:.0f} ms")


def _measure_cold_log(sheet: Sheet) -> None:
    """Search a log of many segments after a restart."""
    now_ms = int(time.time() * 1000)
    with tempfile.TemporaryDirectory(prefix="bench-segments-") as folder:
        with own_broker(SYSTEMS[SYSTEM], folder=Path(folder)) as target, Connection(target.address) as connection:
            topic = target.create_topic("segments", 1, {"segment.ms": "1"})
            batches = (batch(b"v", timestamp_ms=now_ms + 10 * it) for it in range(SEGMENTS))
            _Audit(target, connection, 0).send(_batches([topic], 1, it) for it in batches)
        with own_broker(SYSTEMS[SYSTEM], folder=Path(folder)) as target, Connection(target.address) as connection:
            audit = _Audit(target, connection, 0)
            for name, timestamp in (
                (f"Opening a log of {SEGMENTS:,} segments", -1),
                ("The first time lookup in it", MAX_TIMESTAMP),
            ):
                _put(
                    sheet,
                    target,
                    name,
                    audit.call("LIST_OFFSETS", topics=_each_partition([topic], timestamp=timestamp))[1],
                )


def _measure_large_groups(sheet: Sheet, word: str = "") -> None:
    options = [text for setting in GROUP_SETTINGS for text in ("-o", setting)]
    with own_broker(SYSTEMS[SYSTEM], options) as target, Connection(target.address) as connection:
        for name, work in _LargeGroups(target, connection, 0).all():
            if word in name:
                _put(sheet, target, name, work)


def _measure_required_groups(sheet: Sheet) -> None:
    """Let retention check expired records that three groups require: a consumer group, a share group and a new one."""
    options = [text for setting in SETTINGS for text in ("-o", setting)]
    configs = {"ottla.required.groups": "reader,queue,late", "retention.ms": "1"}
    with (
        own_broker(SYSTEMS[SYSTEM], options) as target,
        Connection(target.address) as connection,
        sync.Admin(target.address) as admin,
    ):
        partitions = [TopicPartition(name, number) for name in TOPICS for number in range(WIDTH)]

        def count_emptied() -> int:
            starts = all_or_raise(admin.list_offsets(dict.fromkeys(partitions, EARLIEST_TIMESTAMP)))
            return sum(start.offset for start in starts.values())

        for name in TOPICS:
            target.create_topic(name, WIDTH, configs)
        _Audit(target, connection, 0).send([_batches(TOPICS, WIDTH, batch(b"v"))])
        all_or_raise(admin.groups.commit("reader", dict.fromkeys(partitions, 1)))
        all_or_raise(admin.share_groups.alter_offsets("queue", dict.fromkeys(partitions, 1)))
        wait = partial(time.sleep, BACKGROUND_SECONDS)
        _put(sheet, target, "Retention with three required groups, keeping", wait)
        if count_emptied():
            raise LoadFailed("retention deleted records that a required group had not read")
        all_or_raise(admin.groups.commit("late", dict.fromkeys(partitions, 1)))
        _put(sheet, target, "Retention with three required groups, deleting", wait)
        if not count_emptied():
            raise LoadFailed("retention deleted nothing during the measurement")


def measure_stalls(word: str | None = None) -> Sheet:
    """Measure everything, or only what `word` selects."""
    sheet, http_port = Sheet(f"Longest wait of another client with {SIZE:,} of everything, ms of CPU"), find_free_port()
    if word == "required":
        _measure_required_groups(sheet)
        return sheet
    if word is not None:
        _measure_large_groups(sheet, word)
        return sheet
    options = ["--http", f"127.0.0.1:{http_port}", *(word for setting in SETTINGS for word in ("-o", setting))]
    with own_broker(SYSTEMS[SYSTEM], options) as target, Connection(target.address) as connection:
        audit = _Audit(target, connection, http_port)
        parts = audit.compressed, audit.partitions, audit.groups, audit.other_groups, audit.producers, audit.security
        for part in *parts, audit.everything:
            for name, work in part():
                _put(sheet, target, name, work)
        print(*(line for line in target.server.output.splitlines() if "stalled" in line), sep="\n", file=sys.stderr)
    _measure_cold_log(sheet)
    _measure_required_groups(sheet)
    _measure_large_groups(sheet)
    return sheet


if __name__ == "__main__":
    print(measure_stalls(*sys.argv[1:2]).format())
