"""A migration from three Kafka brokers under load, during which a leader, the copier and the target are killed."""

import time

import pytest

from ottla.acls import Acl, Operation, Pattern, Permission, Resource
from ottla.client.admin import ConfigResource
from ottla.client.admin.users import DEFAULT_ENTITY, QuotaEntity
from ottla.client.sync import Admin
from ottla.model import NO_LEADER_EPOCH, TopicPartition
from tests.interop.brokers import KafkaCluster
from tests.interop.crossing.brokers import CrossedKafka, CrossedOttla
from tests.interop.crossing.seen import read_records
from tests.interop.groups.members import MemberProcess
from tests.interop.mirror.applications import (
    TransactionalLoad,
    contents,
    create_topic,
    new_producer,
    numbered,
    send,
    values,
)
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.services import Postgres, isolated_seaweedfs
from tests.support.acls import AS_SUPER_USER
from tests.support.offsets import offsets
from tests.support.polling import TIMEOUT_SECONDS, wait_until
from tests.support.ports import find_free_port

pytestmark = pytest.mark.timeout(600)

DAY_MS = 86_400_000
VICTIM = 3
ORDERS = ([VICTIM, 1, 2], [1, 2, VICTIM], [2, VICTIM, 1])
"""The replicas of the topic under load."""
TOPICS = ("archive", "compacted", "late", "orders", "trimmed")
GROUPS = {
    "kafka-clients": "read_uncommitted",
    "confluent-kafka": "read_committed",
    "confluent-kafka:consumer": "read_committed",
}
"""Each group is named after its library and protocol, and has that library's default isolation level."""
BOTH_SIDES = (*map("=".join, AS_SUPER_USER.items()), "group.min.session.timeout.ms=500", "log.cleaner.backoff.ms=200")
SOURCE = (*BOTH_SIDES, f"log.retention.ms={30 * DAY_MS}", "message.max.bytes=3000000")
ACLS = {
    Acl("User:shop", Operation.WRITE, Resource.TOPIC, "ord", Pattern.PREFIXED),
    Acl("User:shop", Operation.WRITE, Resource.TRANSACTIONAL_ID, "load"),
    Acl("User:*", Operation.READ, Resource.GROUP, "audit", permission=Permission.DENY, host="10.0.0.7"),
}
QUOTAS = {
    QuotaEntity(user="shop"): {"producer_byte_rate": 1e6},
    QuotaEntity(user=DEFAULT_ENTITY, client_id="batch"): {"consumer_byte_rate": 2e6, "request_percentage": 50.0},
}


def write_history(address):
    """Give the source what it has before the migration."""
    old_ms = int(time.time() * 1000) - 10 * DAY_MS  # beyond the target's default retention
    create_topic(address, "orders", *ORDERS, min_insync_replicas=2)
    create_topic(address, "archive", [1, 2, VICTIM])
    create_topic(address, "trimmed", [VICTIM, 2, 1], message_timestamp_type="LogAppendTime")
    # Replicas are compacted independently, so a second one could read differently.
    create_topic(address, "compacted", [1], cleanup_policy="compact", min_cleanable_dirty_ratio=0)

    # Producer id 0 and sequence 0, like the first record of a new cluster.
    send(new_producer(address), "archive", [("old", "old")], timestamp=old_ms)

    producer = new_producer(address, compression_type="zstd")
    for batch in "abc":
        send(producer, "trimmed", numbered(batch, 10))
    for batch in (numbered("a", 5), numbered("b", 5), numbered("b", 5), [("a1", "new"), ("a2", None)]):
        send(producer, "compacted", batch, timestamp=old_ms)
    send(producer, "compacted", [("rolls", "the segment")])
    with Admin(address) as admin:
        trimmed = {TopicPartition("trimmed", 0): 15}
        assert admin.delete_records(trimmed) == trimmed
        assert not any(admin.create_acls(ACLS).values())
        assert not any(admin.users.alter_quotas(QUOTAS).values())

    def kept():
        return [record.offset for record in read_records(address, [("compacted", 0)], "read_committed")["compacted", 0]]

    wait_until(lambda: kept() == [0, 3, 4, *range(10, 18)], "compaction")


def metadata(address):
    with Admin(address) as admin:
        settings = admin.describe_configs([ConfigResource.topic(name) for name in TOPICS])
        return {
            "topics": sorted(topic.name for topic in admin.list_topics()),
            "settings": {
                (topic.name, name): entry.value for topic, found in settings.items() for name, entry in found.items()
            },
            "groups": {one.group_id: admin.groups.committed(one.group_id) for one in admin.groups.list_groups()},
            "acls": set(admin.describe_acls()),
            "quotas": admin.users.quotas(),
        }


class Groups:
    """One member of each group, on one cluster."""

    def __init__(self, address, cleanup):
        self._address = address
        self._members = {library: MemberProcess(library, address, library, "orders") for library in GROUPS}
        for member in self._members.values():
            cleanup.callback(member.kill)

    def finish(self):
        """Let the members commit the last records and leave. Returns what each has read."""
        for library, member in self._members.items():
            found = read_records(self._address, [("orders", index) for index in range(len(ORDERS))], GROUPS[library])
            last = {index: records[-1].offset for (_, index), records in found.items()}
            wait_until(
                lambda member=member, last=last: all(member.committed.get(key, 0) > last[key] for key in last),
                member.__str__,
            )
            member.leave()
        return {library: set(member.records) for library, member in self._members.items()}


def wait_for_copy(mirror, source, target):
    """Wait until the target has the records that the source has now."""
    goal = offsets(source.address, *TOPICS)

    def has_arrived():
        ends = offsets(target.address, *TOPICS)
        return all(ends.get(key, -1) >= end for key, end in goal.items())

    mirror.wait_until(has_arrived, f"the copy reaches {goal}")


def copy_through_failures(mirror, source, target, load):
    def copy_more():
        load.wait_for_commits()
        wait_for_copy(mirror, source, target)

    mirror.start()
    copy_more()
    create_topic(source.address, "late", [2, 1])
    send(new_producer(source.address, compression_type="gzip"), "late", numbered("late", 5))

    mirror.copier.kill()
    load.wait_for_commits()
    mirror.start()
    copy_more()

    target.kill()
    target.start()
    copy_more()

    source.nodes[VICTIM].kill()
    copy_more()


def check_metadata(copy, original):
    assert (copy["topics"], copy["acls"], copy["quotas"]) == (list(TOPICS), ACLS, QUOTAS)
    assert copy["settings"]["archive", "retention.ms"] == str(30 * DAY_MS)
    different = {
        name for (topic, name), value in original["settings"].items() if copy["settings"][topic, name] != value
    }
    assert different == {"min.insync.replicas"}
    assert any(one.leader_epoch > 0 for one in original["groups"]["kafka-clients"].values())
    assert copy["groups"] == {
        group: {key: one._replace(leader_epoch=NO_LEADER_EPOCH) for key, one in committed.items()}
        for group, committed in original["groups"].items()
    }


def check_new_producers(address):
    assert send(new_producer(address), "archive", [("new", "new")]) == [1]
    assert values(address, "archive") == ["old", "new"]

    before = values(address, "orders")
    producer = new_producer(address, transactional_id="load")
    producer.init_transactions(TIMEOUT_SECONDS)
    for value, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)):
        producer.begin_transaction()
        send(producer, "orders", [(value, value)])
        end(TIMEOUT_SECONDS)
    wait_until(lambda: values(address, "orders") == [*before, "committed"], "the new transaction")


def migrate(source, target, mirror, cleanup):
    write_history(source.address)
    load = TransactionalLoad(source.address, "orders", len(ORDERS))
    on_source = Groups(source.address, cleanup)
    with load.running():
        copy_through_failures(mirror, source, target, load)

    def is_settled():
        """Markers are written after the commit returns."""
        with Admin(source.address) as admin:
            return admin.transactions.describe("load").state.startswith("Complete")

    wait_until(is_settled, "the last markers")
    read_before = on_source.finish()
    load.write(6)  # for the groups to read after the move
    wait_until(is_settled, "the last markers")
    original, original_metadata = contents(source.address, *TOPICS), metadata(source.address)
    orders = {
        level: {
            (index, record.offset, record.value.decode())
            for index in range(len(ORDERS))
            for record in original[level]["orders", index]
        }
        for level in GROUPS.values()
    }
    assert sorted(value for *_, value in orders["read_committed"]) == sorted(load.committed)
    assert orders["read_committed"] < orders["read_uncommitted"]

    wait_for_copy(mirror, source, target)
    promoted = mirror.json("promote", "--quiet-seconds", "0")
    assert (promoted["topics"], promoted["aborted_transactions"]) == (list(TOPICS), [])
    assert contents(target.address, *TOPICS) == original
    check_metadata(metadata(target.address), original_metadata)

    read_after = Groups(target.address, cleanup).finish()
    for library, level in GROUPS.items():
        assert sorted([*read_before[library], *read_after[library]]) == sorted(orders[level]), library
    check_new_producers(target.address)
    assert mirror.exit_status() == 0

    assert original_metadata["groups"].keys() == GROUPS.keys()
    assert (contents(source.address, *TOPICS), metadata(source.address)) == (original, original_metadata)


@pytest.mark.soak
def test_a_migration_survives_crashes_and_kafka_opens_the_result(tmp_path, start, new_mirror, cleanup):
    port = find_free_port(2)
    target = start(CrossedOttla(tmp_path / "target", port, *BOTH_SIDES))
    with KafkaCluster(tmp_path / "source", *SOURCE) as source:
        migrate(source, target, new_mirror(source, target), cleanup)
    expected, groups = contents(target.address, *TOPICS), metadata(target.address)["groups"]
    target.stop()

    kafka = start(CrossedKafka(tmp_path / "target", port))
    wait_until(lambda: offsets(kafka.address, *TOPICS) == expected["ends"], "Kafka leads all partitions")
    assert contents(kafka.address, *TOPICS) == expected
    wait_until(lambda: metadata(kafka.address)["groups"] == groups, "Kafka has loaded the same offsets")
    assert send(new_producer(kafka.address), "archive", [("newer", "newer")]) == [2]


@pytest.mark.soak
def test_a_migration_into_a_cluster_survives_crashes(tmp_path, new_mirror, cleanup):
    postgres, seaweedfs = cleanup.enter_context(Postgres()), cleanup.enter_context(isolated_seaweedfs())
    services = {"ottla.cluster.database": postgres.create_database(), "ottla.cluster.store": seaweedfs.create_store()}
    target = cleanup.enter_context(Cluster(tmp_path / "target", services, *BOTH_SIDES))
    with KafkaCluster(tmp_path / "source", *SOURCE) as source:
        migrate(source, target, new_mirror(source, target), cleanup)
