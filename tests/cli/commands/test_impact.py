"""Commands and the console name a required group, and count its records, before they undo its protection."""

import asyncio
import json
import re
from unittest.mock import AsyncMock

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from ottla.client.admin.configs import ConfigResource
from ottla.toolkit.manage.health import ClusterHealth
from tests.cli.harness import Ottla
from tests.server.console.support import confirm, submit, text_of, visiting

REQUIRED = "ottla.required.groups"
CAP = "ottla.log.max.total.bytes"
FIRST, SECOND = TopicPartition("t", 0), TopicPartition("t", 1)
UNREAD = "up to 9 records of t that the required group 'g' has not read"
REPEATED = "group 'g' would get up to 3 records of t again"
HARMFUL = [
    (f"configs set topic t {REQUIRED}=new", UNREAD),
    (f"configs set topic t {REQUIRED}=", UNREAD),
    (f"configs unset topic t {REQUIRED}", UNREAD),
    (f"topics alter t --config {REQUIRED}=[new]", UNREAD),
    (f"topics alter t --unset {REQUIRED}", UNREAD),
    (
        f"configs set topic t {REQUIRED}=g,plain",
        "'plain' would get up to 2 older records of t",
    ),
    ("topics trim t --before end", UNREAD),
    ("topics trim t --before 4 --partition 0", "up to 1 record of t that the required group 'g' has not read"),
    ("groups delete plain g", REPEATED),
    ("groups forget g", REPEATED),
    ("configs set topic t retention.bytes=1100000", "The required group 'g' has yet to read up to 7 of them"),
]


@pytest.fixture
def admin(ottla_broker, monkeypatch):
    """The topic has 10 and 2 records of 200 KB. The required group `g` has read 3, and the group `plain` 1."""
    monkeypatch.setattr("ottla.toolkit.manage.impact.MAX_SECONDS", 60)
    ottla_broker.create_topic("t", partitions=2, configs={REQUIRED: "g"})
    for partition in [0] * 10 + [1] * 2:
        ottla_broker.produce("t", "v" * 200_000, partition=partition)
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", {FIRST: 3})
        admin.groups.commit("plain", {FIRST: 1})
        yield admin


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    harness = Ottla(capsys, monkeypatch)
    return lambda line, *words: harness(*line.split(), *words, "-b", ottla_broker.address)


def state(ottla):
    lines = ("topics describe t", "groups list", "configs get broker 1 " + CAP)
    return [json.loads(ottla(line, "--json").out) for line in lines]


def required(admin, topic="t"):
    resource = ConfigResource.topic(topic)
    return admin.describe_configs([resource])[resource][REQUIRED].value


@pytest.mark.parametrize(("command", "harm"), HARMFUL)
def test_a_harmful_change_stops_a_command_and_is_one_warning_once_confirmed(ottla, admin, command, harm):
    before = state(ottla)
    stopped = ottla(command)
    assert (stopped.code, harm in stopped.err, state(ottla)) == (1, True, before), stopped.err
    warned = ottla(command, "--no-strict")
    assert (warned.code, warned.err.count(harm)) == (0, 1)
    assert state(ottla) != before


@pytest.mark.parametrize(
    "command",
    [
        f"configs set topic t {REQUIRED}=[g,new]",
        f"configs unset topic t {REQUIRED} --force",
        "topics trim t --before 3 --partition 0",
        "topics trim t --before end --force",
        "topics delete t --force",
        "groups delete plain",
        "groups delete g --force",
        "groups forget plain",
        "groups forget g --force",
        "configs set topic t retention.bytes=9000000",
        f"configs set broker default {CAP}=1100000 ottla.size.cap.policy=delete",
        f"topics create u --config {REQUIRED}=a --config {REQUIRED}=[a]",
    ],
)
def test_a_harmless_or_confirmed_change_is_silent(ottla, admin, command):
    result = ottla(command)
    assert (result.code, result.err) == (0, "")


def test_a_group_that_has_read_everything_can_leave_the_list(ottla, admin):
    admin.groups.commit("g", {FIRST: 10, SECOND: 2})
    assert ottla(f"configs set topic t {REQUIRED}=new").err == ""


def test_no_topic_is_deleted_if_a_required_group_has_not_read_one_of_them(ottla_broker, ottla, admin):
    ottla_broker.create_topic("u")
    stopped = ottla("topics delete u t")
    assert (stopped.code, UNREAD in stopped.err, ottla("topics describe u t").code) == (1, True, 0)
    admin.groups.commit("g", {FIRST: 10, SECOND: 2})
    assert ottla("topics delete u t") == (0, "u deleted\nt deleted\n", "")


def test_a_group_that_reads_only_other_topics_can_join_the_list(ottla_broker, ottla, admin):
    ottla_broker.produce("u", "v")
    assert ottla(f"configs set topic u {REQUIRED}=plain").err == ""


def test_a_share_groups_jobs_are_counted(ottla, admin):
    admin.groups.delete(["g"])
    admin.share_groups.alter_offsets("g", {FIRST: 3})
    assert UNREAD in ottla("topics trim t --before end").err
    assert "up to 3 finished jobs of t would run again" in ottla("groups delete g").err


def test_a_marker_after_the_last_record_is_not_unread(ottla_broker, ottla, admin):
    ottla_broker.create_topic("u", partitions=1, configs={REQUIRED: "g"})
    settings = ProducerSettings(transactional_id="writer")
    with sync.Producer(ottla_broker.address, settings=settings) as producer, producer.transaction():
        producer.send("u", "v")
    admin.groups.commit("g", {TopicPartition("u", 0): 1})
    result = ottla("topics trim u --before end")
    assert (result.code, result.err) == (0, "")


@pytest.mark.parametrize(("command", "harm"), [("topics trim t --before end", UNREAD), ("groups forget g", REPEATED)])
def test_a_dry_run_shows_the_change_and_then_stops_like_the_real_command(ottla, admin, command, harm):
    result = ottla(command, "--dry-run", "--json")
    assert (result.code, harm in result.err, bool(json.loads(result.out))) == (1, True, True)


@pytest.mark.parametrize("command", ["groups delete queue", "groups forget queue"])
@pytest.mark.parametrize(
    ("start", "harms"),
    [
        ("earliest", ["3 finished jobs of t would run again"]),
        ("latest", ["9 waiting jobs of t would never run"]),
        ("by_duration:PT1H", ["3 finished jobs of t would run again"]),
        ("by_duration:PT0S", ["9 waiting jobs of t would never run"]),
        (None, ["3 finished jobs of t may run again", "9 waiting jobs of t may never run"]),
    ],
)
def test_deleting_a_queues_offsets_counts_from_where_it_would_start(ottla, admin, command, start, harms):
    admin.share_groups.alter_offsets("queue", {FIRST: 3})
    admin.alter_configs({ConfigResource.group("queue"): {"share.auto.offset.reset": start}})
    result = ottla(command)
    assert (result.code, re.findall(r"[Uu]p to (.*?) in the queue", result.err)) == (1, harms)
    assert "`ottla groups reset queue --to end --topic t`" in result.err


@pytest.mark.parametrize(("start", "offsets"), [("earliest", {FIRST: 0}), ("latest", {FIRST: 10, SECOND: 2})])
def test_a_queue_that_would_start_where_it_stands_is_deleted_in_silence(ottla, admin, start, offsets):
    admin.share_groups.alter_offsets("queue", offsets)
    admin.alter_configs({ConfigResource.group("queue"): {"share.auto.offset.reset": start}})
    assert ottla("groups delete queue") == (0, "queue deleted\n", "")


@pytest.mark.parametrize(
    ("api", "error", "stops"),
    [("OffsetFetch", "GROUP_AUTHORIZATION_FAILED", True), ("DescribeConfigs", "TOPIC_AUTHORIZATION_FAILED", False)],
)
def test_a_loss_that_cannot_be_counted_stops_only_if_a_group_is_known(ottla_broker, ottla, admin, api, error, stops):
    ottla_broker.faults.error(api, error, times=None)
    result = ottla("topics trim t --before end")
    assert (result.code, "an unknown number of records of t that the required group" in result.err) == (
        int(stops),
        stops,
    )


def test_an_unavailable_coordinator_does_not_make_the_check_hang(ottla_broker, ottla, admin, monkeypatch):
    monkeypatch.setattr("ottla.toolkit.manage.impact.MAX_SECONDS", 2)
    ottla_broker.faults.error("OffsetFetch", "COORDINATOR_LOAD_IN_PROGRESS", times=None)
    assert ottla("groups delete g").code == 0


# -- Spellings


@pytest.mark.parametrize("value", ['["a", "b"]', '"a,b"', "a;b", "a b", "a,retention.ms=1"])
@pytest.mark.parametrize("command", ["topics create u --config", "topics alter u --config", "configs set topic u"])
def test_a_list_in_another_spelling_is_a_doubt(ottla, command, value):
    result = ottla(command, f"{REQUIRED}={value}")
    assert (result.code, "as the name of one group" in result.err) == (1, True)


def test_an_unusual_name_is_accepted_if_the_group_exists_or_is_already_listed(ottla_broker, ottla, admin):
    ottla_broker.create_topic("u", configs={REQUIRED: "old one"})
    admin.groups.commit("new one", {FIRST: 0})
    assert ottla("configs set topic u", f"{REQUIRED}=old one,new one").err == ""


def test_the_broker_understands_brackets_and_limits_a_new_topics_list(ottla, admin):
    admin.create_topic("u", configs={REQUIRED: "[a, b]"})
    assert required(admin, "u") == "a,b"
    result = ottla(f"topics create v --config {REQUIRED}={','.join(map(str, range(101)))}")
    assert (result.code, "at most 100 groups" in result.err) == (1, True)


# -- The Console


@pytest.fixture
def press(ottla_broker):
    async def send(path, is_meant=False, **fields):
        async with visiting(ottla_broker.address) as client:
            page = await submit(client, path, **fields)
            return await confirm(client, page) if is_meant else page

    return lambda path, **fields: asyncio.run(send(path, **fields))


@pytest.mark.parametrize(
    ("path", "fields", "harm"),
    [
        (f"/topics/t/settings/{REQUIRED}", {"value": "new"}, UNREAD),
        (f"/topics/t/settings/{REQUIRED}", {"reset": "on"}, UNREAD),
        (f"/topics/t/settings/{REQUIRED}", {"value": "g,a;b"}, "as the name of one group"),
        ("/groups/delete?id=g", {}, REPEATED),
        ("/groups/forget?id=g", {}, REPEATED),
    ],
)
def test_a_form_stops_at_the_same_doubts(ottla, press, admin, path, fields, harm):
    before = state(ottla)
    stopped = press(path, **fields)
    assert (stopped.status_code, harm in text_of(stopped.text), state(ottla)) == (400, True, before)
    assert press(path, **fields, is_meant=True).history  # only a form that has made its change redirects


def test_a_form_refuses_a_setting_with_two_values_even_if_confirmed(press):
    refused = press("/topics-create", name="u", settings=f"{REQUIRED}=a\n{REQUIRED}=b", is_meant=True)
    assert (refused.status_code, "is given twice" in text_of(refused.text)) == (400, True)


def test_the_console_requires_a_group_of_an_existing_topic(ottla_broker, press, admin):
    ottla_broker.create_topic("u")
    assert REQUIRED in press("/topics/u/settings/retention.ms", value="-1").text  # the list of settings follows
    assert press(f"/topics/u/settings/{REQUIRED}", value="[a,b]").status_code == 200
    assert required(admin, "u") == "a,b"


def test_the_console_does_not_offer_the_setting_on_kafka(ottla_broker, press, monkeypatch):
    ottla_broker.create_topic("u")
    monkeypatch.setattr(
        "ottla.server.console.queries.health.read_health", AsyncMock(return_value=ClusterHealth((), [1]))
    )
    assert REQUIRED not in press("/topics/u/settings/retention.ms", value="-1").text
