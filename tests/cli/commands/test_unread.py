"""What the command line and the console say about unread, missed and repeated records."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from ottla.client import TopicPartition, sync
from ottla.client.admin import ConfigResource
from ottla.server.broker.share.blockage import REPORT_AFTER_SECONDS
from tests.cli.harness import Ottla
from tests.server.console.support import rows, text_of, visiting
from tests.support.polling import wait_until

JOBS = TopicPartition("jobs", 0)


@pytest.fixture
def admin(ottla_broker):
    """The topic has ten records in its first partition, and two in its second."""
    ottla_broker.create_topic("jobs", partitions=2, configs={"ottla.required.groups": "g, <typo>"})
    for partition in [0] * 10 + [1] * 2:
        ottla_broker.produce("jobs", "v", partition=partition)
    with sync.Admin(ottla_broker.address) as admin:
        yield admin


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    def run(line, code=0):
        result = Ottla(capsys, monkeypatch)(*line.split(), "--strict", "-b", ottla_broker.address)
        assert result.code == code, result.err
        return result

    return run


@pytest.fixture
def page(ottla_broker, monkeypatch):
    async def get(path):
        async with visiting(ottla_broker.address) as client:
            return (await client.get(path)).raise_for_status()

    monkeypatch.setattr("ottla.toolkit.manage.losses.MAX_SECONDS", 60)
    monkeypatch.setattr("ottla.server.console.queries.health.MAX_SECONDS", 60)
    return lambda path: asyncio.run(get(path))


def finish_jobs(broker, admin, offsets):
    """Let the share group `g` finish these jobs of the first partition, and all of the second."""
    admin.share_groups.alter_offsets("g", {JOBS: 0, TopicPartition("jobs", 1): 2})
    with sync.ShareConsumer(broker.address, group="g") as consumer:
        consumer.subscribe("jobs")
        jobs = []
        while len(jobs) < 10:
            jobs += consumer.next_batch()
        consumer.accept(*(job for job in jobs if job.offset in offsets))


@contextmanager
def stuck_behind_first_job(broker):
    """Run a worker of the share group `g`, whose handler hangs at the first job until the block ends."""
    is_over = threading.Event()
    with sync.ShareConsumer(broker.address, group="g") as consumer, ThreadPoolExecutor(1) as thread:
        consumer.subscribe("jobs")
        work = thread.submit(consumer.process, lambda job: job.offset or is_over.wait(), concurrency=4, until_end=True)
        try:
            yield
        finally:
            is_over.set()
        work.result()


def listed(ottla):
    """Return the first row of `groups list --lag` by column."""
    columns, cells, *_ = (line.split("\t") for line in ottla("groups list --lag").out.splitlines())
    return dict(zip(columns, cells, strict=True))


def test_each_required_group_is_shown_with_its_unread_records(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 3})
    shown = ottla("topics describe jobs").out
    assert "required group g: up to 9 unread records\n" in shown
    assert "required group <typo>: up to 12 unread records, no offsets yet\n" in shown
    (topic,) = json.loads(ottla("topics describe jobs --json").out)
    assert topic["required_groups"][1] == {"group": "<typo>", "unread": 12, "has_offsets": False, "error": None}
    assert rows(page("/topics/jobs/consumers"))[:2] == [["g", "up to 9"], ["<typo> no offsets yet", "up to 12"]]
    assert rows(page("/topics/jobs/empty")) == [["<typo>", "up to 12"], ["g", "up to 9"]]


def test_describing_a_required_group_that_never_ran_names_its_topics(ottla, admin):
    result = ottla("groups describe g other --json", code=1)
    assert json.loads(result.out) == []
    assert "group 'g' has no offsets yet, but is required by jobs;" in result.err
    assert (result.err.count("is required"), result.err.count("GROUP_ID_NOT_FOUND")) == (1, 2)


def test_a_required_group_that_may_not_be_described_fails_nothing(ottla_broker, ottla, page, admin):
    ottla_broker.faults.error("OffsetFetch", "GROUP_AUTHORIZATION_FAILED", times=None)
    result = ottla("topics describe jobs")
    assert "required group g: unread records unknown" in result.out
    assert not result.err
    assert rows(page("/topics/jobs/consumers"))[0] == ["g", "\N{EN DASH}"]


def test_deleted_records_after_the_committed_offset_are_missed(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 3})
    admin.delete_records({JOBS: 3})
    assert "missed" not in ottla("groups describe g").err
    assert "missed" not in page("/groups/offsets?id=g").text
    admin.delete_records({JOBS: 8})
    result = ottla("groups describe g --json")
    (group,) = json.loads(result.out)
    assert (group["lag"], group["missed"], group["partitions"][0]["missed"]) == (2, 5, 5)
    assert "has missed up to 5 records of jobs" in result.err
    assert "has missed up to 5 records" in text_of(page("/groups/offsets?id=g").text)


def test_missed_records_stand_beside_every_lag(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 3, TopicPartition("jobs", 1): 2})
    admin.delete_records({JOBS: 10})
    described = ottla("topics describe jobs").out
    assert "required group g: 0 unread records, up to 7 missed (deleted before it read them)\n" in described
    assert "<typo>: up to 2 unread records, no offsets yet, 10 offsets deleted before its first commit\n" in described
    named, typo = json.loads(ottla("topics describe jobs --json").out)[0]["required_groups"]
    assert (named["missed"], typo["deleted_before_start"]) == (7, 10)
    assert listed(ottla).items() >= {"lag": "0", "missed": "7"}.items()
    assert json.loads(ottla("groups list --lag --json").out)[0]["missed"] == 7
    assert "lag 0  missed 7\n" in ottla("groups describe g").out
    for path in ("/", "/groups", "/topics/jobs/consumers"):
        assert "0 up to 7 missed" in text_of(page(path).text), path
    assert "no problems" not in page("/").text


@pytest.mark.parametrize("is_queue", [False, True])
def test_missed_is_partial_if_records_were_deleted_where_the_group_has_no_position(ottla, page, admin, is_queue):
    (admin.share_groups.alter_offsets if is_queue else admin.groups.commit)("a", {JOBS: 4})
    admin.delete_records({JOBS: 10})
    assert listed(ottla)["missed"] == "6"
    admin.delete_records({TopicPartition("jobs", 1): 2})
    result = ottla("groups describe a")
    assert ("missed 6 (partial)" in result.out, listed(ottla)["missed"]) == (True, "6 (partial)")
    assert json.loads(ottla("groups describe a --json").out)[0]["deleted_before_start"] == 2
    for shown in result.err, page("/groups/offsets?id=a").text:
        assert "is partial: it leaves out up to 2 records" in shown
    for path in ("/", "/groups", "/topics/jobs/consumers"):
        assert "6 missed (partial)" in page(path).text, path


def test_all_views_count_the_jobs_in_a_partition_that_was_added_to_a_queues_topic(ottla, page, admin):
    admin.share_groups.alter_offsets("a", {JOBS: 10})
    assert "  lag 2\n" in ottla("groups describe a").out
    assert (json.loads(ottla("groups describe a --json").out)[0]["lag"], listed(ottla)["lag"]) == (2, "2")
    assert rows(page("/groups"))[0][-1] == "2"
    assert "Waiting jobsup to 2" in text_of(page("/groups/offsets?id=a").text)


def test_all_views_count_a_partition_that_was_added_to_a_required_groups_topic(ottla_broker, ottla, page, admin):
    admin.groups.commit("g", {JOBS: 9, TopicPartition("jobs", 1): 2})
    admin.groups.commit("other", {JOBS: 9, TopicPartition("jobs", 1): 2})
    ottla("topics grow jobs 3 --force")
    for _ in range(4):
        ottla_broker.produce("jobs", "v", partition=2)
    assert "required group g: up to 5 unread records\n" in ottla("topics describe jobs").out
    assert ottla("groups list --lag").out.splitlines()[1] == "g\tclassic\t-\tEmpty\t5\t1"
    required, other, _ = json.loads(ottla("groups list --lag --json").out)
    assert required == other | {"group": "g", "lag": 5}
    assert (other["lag"], other["partitions_without_commit"]) == (1, 1)
    (described,) = json.loads(ottla("groups describe g --json").out)
    assert (described["lag"], described["unread"]) == (1, 5)
    assert rows(page("/groups"))[0][-1] == "5"
    assert [row[5] for row in rows(page("/groups/offsets?id=g"))] == ["1", "0", "4 no commit; holds up to 4 records"]
    assert "Total lag5" in text_of(page("/groups/offsets?id=g").text)


def test_a_required_groups_lag_includes_a_topic_in_which_it_has_no_offset(ottla_broker, ottla, page, admin):
    ottla_broker.create_topic("mail", configs={"ottla.required.groups": "g"})
    for _ in range(3):
        ottla_broker.produce("mail", "v")
    admin.groups.commit("g", {TopicPartition("mail", 0): 1})
    described = ottla("topics describe jobs mail").out
    assert "required group g: up to 12 unread records" in described
    assert "required group g: up to 2 unread records" in described
    assert listed(ottla)["lag"] == "14"
    assert rows(page("/groups"))[0][-2:] == ["jobs, mail", "14"]
    assert "Total lag14" in text_of(page("/groups/offsets?id=g").text)
    assert rows(page("/topics/mail/consumers"))[-1][-2:] == ["mail", "2"]


def test_the_backlog_of_a_required_group_that_never_ran_is_lag(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 9, TopicPartition("jobs", 1): 2})
    result = ottla("groups list --lag")
    assert (result.out.splitlines()[2], result.err) == ("<typo>\tunknown\t-\tNotStarted\t12\t2", "")
    assert "<typo>" not in ottla("groups list").out + ottla("groups list --lag --state empty").out
    assert rows(page("/groups"))[1] == ["<typo>", "NotStarted", "unknown", "jobs", "12"]
    overview = page("/").text
    assert "Consumer lag13 offsets" in text_of(overview)
    assert 'groups/offsets?id=%3Ctypo%3E">&lt;typo&gt;' in overview
    assert "no problems" in overview


@pytest.mark.ottla(kafka_version="2.4")
def test_lag_is_listed_without_describe_cluster(ottla, admin):
    admin.groups.commit("g", {JOBS: 9, TopicPartition("jobs", 1): 2})
    assert [(row["group"], row["lag"]) for row in json.loads(ottla("groups list --lag --json").out)] == [("g", 1)]


def test_the_overview_shows_what_a_required_group_that_never_ran_has_missed(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 10, TopicPartition("jobs", 1): 2})
    admin.delete_records({JOBS: 7})
    loss = "the required group '<typo>' has missed 7 record(s) of jobs due to DeleteRecords"
    wait_until(lambda: loss in text_of(page("/").text), "the overview shows the loss")
    assert "no problems" not in page("/").text
    assert loss not in text_of(page("/topics").text)
    ottla("configs set topic jobs ottla.required.groups=g --force")
    assert "no problems" in page("/").text


def test_a_required_group_that_never_ran_has_a_page(ottla_broker, admin):
    async def follow():
        async with visiting(ottla_broker.address) as client:
            return await client.get("/groups/offsets?id=g&topic=jobs", follow_redirects=True)

    assert "no commit; holds up to 10 records" in text_of(asyncio.run(follow()).text)


def test_a_queue_that_has_stopped_behind_one_job_is_shown_as_blocked(ottla_broker, ottla, page, admin):
    admin.alter_configs({ConfigResource.group("g"): {"share.partition.max.record.locks": "100"}})
    admin.share_groups.alter_offsets("g", {JOBS: 0, TopicPartition("jobs", 1): 2})
    for _ in range(110):
        ottla_broker.produce("jobs", "v", partition=0)
    commands = ("groups list", "groups list --lag", "groups describe g", "topics describe jobs")
    assert not any("blocked" in ottla(command).out for command in commands)

    def is_blocked():
        ottla_broker.advance(REPORT_AFTER_SECONDS / 10)
        return "blocked" in ottla("groups list").out

    with stuck_behind_first_job(ottla_broker):
        wait_until(is_blocked, "the broker reports the blockage")
        for command in commands:
            result = ottla(command)
            assert "blocked" in result.out
            assert "has stopped behind the job jobs-0@0" in result.err
            assert '"blocked": true' in ottla(f"{command} --json").out
        assert json.loads(ottla("groups describe g --json").out)[0]["state"] == "Stable"
        for path in ("/", "/groups", "/groups/offsets?id=g", "/topics/jobs/consumers"):
            assert ">Blocked<" in page(path).text
            assert "Stable" not in page(path).text


def test_one_deleted_offset_in_each_partition_may_be_a_marker_and_draws_no_warning(ottla, page, admin):
    admin.groups.commit("g", {JOBS: 9, TopicPartition("jobs", 1): 1})
    admin.delete_records({JOBS: 10, TopicPartition("jobs", 1): 2})
    for shown in ottla("groups describe g").err, page("/groups/offsets?id=g").text:
        assert "has not passed 2 deleted offsets" in shown
        assert "missed" not in shown.lower()


def test_a_share_groups_finished_jobs_are_neither_unread_nor_missed(ottla_broker, ottla, admin):
    finish_jobs(ottla_broker, admin, range(1, 8))
    assert "required group g: up to 3 unread records\n" in ottla("topics describe jobs").out
    admin.delete_records({JOBS: 10})
    assert "has missed up to 3 records" in ottla("groups describe g").err


@pytest.mark.parametrize(
    ("finished", "to", "repeated"),
    [(range(1, 8), "+1", 7), (range(1, 10), "+6", 4), (range(1, 8), "end", 0), ([0, 1], "+1", 0), ([0, 1, 5], "0", 3)],
)
def test_a_reset_counts_the_finished_jobs_that_run_again(ottla_broker, ottla, admin, finished, to, repeated):
    finish_jobs(ottla_broker, admin, finished)
    is_surprise = repeated and to.startswith("+")  # a rewind is meant to repeat jobs
    warning = ottla(f"groups reset g --partition 0 --to {to}", code=1 if is_surprise else 0).err
    assert f"up to {repeated} finished jobs of jobs run again" in warning if repeated else not warning


def test_a_reset_to_the_start_counts_the_finished_jobs_without_a_warning(ottla_broker, ottla, admin):
    finish_jobs(ottla_broker, admin, range(1, 8))
    assert ottla("groups reset g --partition 0 --to start").err.startswith("the reset makes up to 7 finished jobs")


def test_the_consoles_preview_of_a_reset_warns_too(ottla_broker, page, admin):
    finish_jobs(ottla_broker, admin, range(1, 8))
    assert "up to 7 finished jobs" in page("/groups/reset?id=g&to=forward&at=1&partition=0").text
