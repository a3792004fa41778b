"""A group's topic has all its partitions, and a lag is shown with its known causes."""

import json
import shlex
from functools import partial

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from ottla.client.admin import GroupDescription, MemberDescription, PartitionLag
from ottla.toolkit.manage.health import ClusterHealth
from ottla.toolkit.manage.lag_causes import find_causes
from tests.cli.harness import Ottla

PARTITIONS = [TopicPartition("t", number) for number in range(3)]


@pytest.fixture
def admin(ottla_broker, monkeypatch):
    """The partitions hold 1, 2 and 3 records. The group `g` has read the first partition, and no other."""
    monkeypatch.setattr("ottla.toolkit.manage.lag_causes.MAX_SECONDS", 60)
    ottla_broker.create_topic("t", partitions=3)
    for number in (0, 1, 1, 2, 2, 2):
        ottla_broker.produce("t", "v", partition=number)
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", {PARTITIONS[0]: 1})
        yield admin


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    harness = Ottla(capsys, monkeypatch)
    return lambda line: harness(*shlex.split(line), "-b", ottla_broker.address)


def committed(admin, group="g"):
    return {partition.partition: one.offset for partition, one in admin.groups.committed(group).items()}


def causes(ottla, group="g"):
    (described,) = json.loads(ottla(f"groups describe {group} --json").out)
    return {cause["kind"]: cause for cause in described["causes"]}


@pytest.mark.parametrize(
    ("options", "expected"),
    [("--to start", {0: 0, 1: 0, 2: 0}), ("--to end", {0: 1, 1: 2, 2: 3}), ("--to end -p 1", {0: 1, 1: 2})],
)
def test_a_reset_covers_the_partitions_without_a_commit(ottla, admin, options, expected):
    assert (ottla(f"groups reset g {options}").code, committed(admin)) == (0, expected)


def test_a_reset_of_a_queue_covers_the_partitions_that_were_added(ottla, admin):
    admin.share_groups.alter_offsets("queue", {PARTITIONS[0]: 0})
    assert "would discard up to 6 waiting jobs" in ottla("groups reset queue --to end --dry-run").err
    assert ottla("groups reset queue --to end").code == 0
    assert [row.committed for row in admin.groups.lag("queue")] == [1, 2, 3]


def test_a_required_group_that_never_ran_is_reset_in_the_topics_that_require_it(ottla, admin):
    ottla("configs set topic t ottla.required.groups=new")
    assert (ottla("groups reset new --to end").code, committed(admin, "new")) == (0, {0: 1, 1: 2, 2: 3})


def test_a_relative_move_names_the_partitions_without_a_position(ottla, admin):
    stopped = ottla("groups reset g --to -1")
    assert (stopped.code, "no offset in t-1, t-2" in stopped.err, committed(admin)) == (1, True, {0: 1})
    assert (ottla("groups reset g --to -1 --force").code, committed(admin)) == (0, {0: 0})


def test_a_relative_move_is_not_stopped_by_an_empty_partition(ottla, admin):
    admin.groups.commit("g", {PARTITIONS[1]: 2, PARTITIONS[2]: 3})
    admin.grow_topic("t", 4)
    moved = ottla("groups reset g --to -1")
    assert (moved.code, "no offset in t-3" in moved.err, committed(admin)) == (0, True, {0: 0, 1: 1, 2: 2})


def test_a_reset_to_a_time_is_not_stopped_by_the_marker_after_the_last_record(ottla_broker, ottla, admin):
    ottla_broker.create_topic("u", partitions=1)
    settings = ProducerSettings(transactional_id="writer")
    with sync.Producer(ottla_broker.address, settings=settings) as producer, producer.transaction():
        producer.send("u", "v")
    admin.groups.commit("reader", {TopicPartition("u", 0): 1})
    assert ottla("groups reset reader --to @-0s").code == 0


def test_each_partition_has_a_row_and_one_without_a_commit_shows_its_records(ottla, admin):
    _, _, *rows = ottla("groups describe g").out.splitlines()
    notes = ["-", "no commit; holds up to 2 records", "no commit; holds up to 3 records"]
    assert [row.split("\t")[-1] for row in rows] == notes


def test_a_lag_without_members_says_so_and_a_group_without_lag_has_no_cause(ottla, admin):
    assert ottla("groups describe g").err == "group 'g': no member is running\n"
    ottla("groups reset g --to end")
    assert (ottla("groups describe g").err, causes(ottla)) == ("", {})


def test_an_unknown_lag_or_offset_fails_the_command(ottla_broker, ottla, admin):
    ottla_broker.faults.error("ListOffsets", "UNKNOWN_SERVER_ERROR", topic="t", partition=0, times=None)
    for command in ("groups describe g", "groups list --lag", "topics offsets t"):
        result = ottla(command)
        assert (result.code, "t-0" in result.err, bool(result.out)) == (1, True, True), command


def test_an_open_transaction_is_named_with_the_command_that_aborts_it(ottla_broker, ottla, admin):
    name = "slow; $(job)"
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id=name)) as producer:
        producer.begin_transaction()
        producer.send_and_wait("t", "open", partition=0)
        cause = causes(ottla)["open_transaction"]
        assert (cause["transactional_id"], "t-0" in cause["message"]) == (name, True)

        fault = ottla_broker.faults.error("DescribeProducers", "TOPIC_AUTHORIZATION_FAILED", times=None)
        assert causes(ottla)["open_transaction"]["transactional_id"] is None
        fault.remove()

        admin.groups.commit("uncommitted", {PARTITIONS[0]: 2})
        ottla_broker.produce("t", "behind", partition=0)
        assert "open_transaction" not in causes(ottla, "uncommitted")

        remedy = ottla("groups describe g").err.rpartition("run: ottla ")[2]
        assert ottla(remedy).code == 0
        assert admin.transactions.describe(name).state != "Ongoing"


@pytest.mark.parametrize(("outcome", "lag"), [("commit", 1), ("abort", 4)])
def test_a_lag_of_markers_and_aborted_records_is_not_blamed_on_the_members(ottla_broker, ottla, admin, outcome, lag):
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="writer")) as producer:
        producer.begin_transaction()
        for _ in range(3):
            producer.send_and_wait("t", "v" * 600_000, partition=0)
        getattr(producer, f"{outcome}_transaction")()
    admin.groups.commit("g", {PARTITIONS[0]: 5 - lag, PARTITIONS[1]: 2, PARTITIONS[2]: 3})
    result = ottla("groups describe g")
    assert f"lag {lag}\n" in result.out
    assert result.err == "group 'g': only transaction markers and aborted records remain in t-0\n"

    ottla_broker.clear_requests()
    assert (ottla("groups list --lag").code, ottla_broker.requests("Fetch")) == (0, [])
    with ottla_broker.faults.error("Fetch", "TOPIC_AUTHORIZATION_FAILED", times=None):
        assert list(causes(ottla)) == ["no_members"]
    admin.groups.commit("g", {PARTITIONS[0]: 0})
    assert list(causes(ottla)) == ["no_members"]


OLD = "'old' (client 'c' at h)"


@pytest.mark.parametrize(
    ("state", "assignment", "text"),
    [
        ("Stable", PARTITIONS, None),
        ("Stable", PARTITIONS[:1], "no member reads t-1, t-2"),
        ("Stable", None, None),
        ("PreparingRebalance", PARTITIONS, f"have joined again: {OLD};"),
        ("PreparingRebalance", [], f"have joined again: {OLD}, 'new'"),
        ("CompletingRebalance", [], "waits for its leading member"),
        ("Reconciling", PARTITIONS[:1], f"waits for {OLD} to take the new assignment"),
    ],
)
def test_the_members_explain_a_lag(admin, state, assignment, text):
    member = partial(MemberDescription, instance_id=None, client_id="c", client_host="/h")
    members = [
        member(member_id="old", assignment=assignment, member_epoch=1),
        member(member_id="new", assignment=[], member_epoch=2),
    ]
    group = GroupDescription(
        group_id="g", group_type="", state=state, protocol_type="", assignor="", members=members, assignment_epoch=2
    )
    rows = [PartitionLag(partition, 0, 0, 1, 1) for partition in PARTITIONS]
    found = admin.call(lambda it: find_causes(it, group, rows, ClusterHealth(), 0))
    assert [text in cause.text for cause in found] == ([True] if text else [])
