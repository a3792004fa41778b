"""Every page shows the brokers' problems, as far as the visitor may see them."""

import asyncio
import logging
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from ottla.acls import Resource
from ottla.client import Admin
from ottla.common.health.health import Problem, ProblemKind, problem_of_topic
from ottla.model import TopicPartition
from ottla.server.broker.runtime.share_state import StateRun
from ottla.server.console.formats import moment
from ottla.server.console.queries.health import SILENCE_PAUSE_SECONDS, HealthWatch
from ottla.server.console.remedies import ADVICE
from ottla.server.dialects.kafka.health_report import MAX_ALIKE
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import running_broker
from tests.common.security.support import asynchronous
from tests.server.console.support import PATIENT, text_of, visiting
from tests.support.acls import Needs, replace_acls
from tests.support.secured import ANN, secured

LOG = logging.getLogger(__name__)
TOPIC, GROUP = "guarded-topic", "guarded-group"
CALM = "The broker reports no problems."
FULL = Problem(ProblemKind.APPEND, TopicPartition(TOPIC, 0), f"{TOPIC}-0: No space left on device", is_outage=True)
BLOCKED = Problem(ProblemKind.QUEUE_BLOCKED, "q", f"{GROUP} has stopped in {TOPIC}-0@7", topic=TOPIC, group=GROUP)
UNREADABLE = Problem(ProblemKind.SCRUB, "path", f"/data/{TOPIC}-0/0.log cannot be read")
TWO_GROUPS = problem_of_topic(ProblemKind.DISK_SPACE, "d", f"other and {GROUP} are behind", TOPIC, ["other", GROUP])
FREE_TEXT = Problem(ProblemKind.SIZE_CAP, "size", f"{GROUP} keeps records")


@asynccontextmanager
async def troubled(*problems):
    """Yield the health of a broker that has these problems, and a visitor of its console."""
    async with running_broker({}) as running, visiting(running.address) as client:
        async with Admin(running.address) as admin:
            await admin.create_topic(TOPIC)
        for problem in problems:
            running.broker.health.report(problem, LOG)
        yield running.broker.health, client


def grant(services, needs):
    """Let the user ann do this with `TOPIC` and `GROUP`, and nothing else."""
    acls = Needs(needs, ANN, {Resource.TOPIC: TOPIC, Resource.GROUP: GROUP}).sufficient()[0]
    replace_acls(services.broker, acls)


def test_every_kind_of_problem_has_a_title_and_a_remedy():
    assert ADVICE.keys() == set(ProblemKind)


@asynchronous
async def test_every_page_shows_a_problem_with_its_start_remedy_and_links_until_it_ends():
    async with troubled(BLOCKED, FULL) as (health, client):
        since = moment(health.dated_problems()[1].since_ms)[:19]
        for path in ("/", "/topics", f"/topics/{TOPIC}", "/topics-create", "/brokers", "/acls", "/missing"):
            page = (await client.get(path)).text
            assert re.search(
                rf"Outage: Records cannot be written for \d+ s, since {since} UTC and 1 more", text_of(page)
            )
            for expected in (FULL.message, "delete a topic", f"/topics/{TOPIC}/partitions", f"offsets?id={GROUP}"):
                assert expected in page, path
            assert CALM not in page
        health.resolve(FULL.kind, FULL.subject)
        assert "Warning: A queue is blocked" in text_of((await client.get("/")).text)
        health.resolve(BLOCKED.kind, BLOCKED.subject)
        assert CALM in (await client.get("/")).text


@asynchronous
async def test_many_problems_of_one_kind_are_counted_and_hide_no_other_kind():
    many = [FULL._replace(subject=TopicPartition(TOPIC, number)) for number in range(500)]
    async with troubled(*many, BLOCKED) as (_, client):
        text = text_of((await client.get("/")).text)
    assert text.count(FULL.message) == MAX_ALIKE
    assert "498 more of this kind" in text
    assert BLOCKED.message in text


@asynchronous
async def test_long_texts_markup_and_a_kind_of_a_later_release_are_shown_as_text():
    long = "\N{GRINNING FACE}" * 20_000
    async with troubled(Problem("novel", "x", f"<script>{long}", group=long[:5_000])) as (_, client):
        page = (await client.get("/")).text
    assert "A problem of the kind 'novel'" in text_of(page)
    assert "&lt;script&gt;" in page


@pytest.mark.parametrize(
    ("problem", "needs"),
    [
        (FULL, "DESCRIBE_CONFIGS cluster, DESCRIBE topic"),
        (BLOCKED, "DESCRIBE group, DESCRIBE topic"),
        (TWO_GROUPS, "DESCRIBE group, DESCRIBE group:other, DESCRIBE topic"),
        (UNREADABLE, "DESCRIBE_CONFIGS cluster, DESCRIBE cluster, DESCRIBE topic"),
        (FREE_TEXT, "DESCRIBE_CONFIGS cluster, DESCRIBE cluster"),
    ],
    ids=lambda value: getattr(value, "kind", ""),
)
@asynchronous
async def test_a_problems_details_need_the_permission_to_describe_what_they_name(problem, needs):
    async with secured() as services:
        await services.admin.create_topic(TOPIC)
        services.broker.health.report(problem, LOG)
        console = await services.console()
        assert "guarded" not in (await services.client(console).get("/login")).text
        ann = await services.visitor(console, "ann")
        needed = Needs(needs, ANN, {Resource.TOPIC: TOPIC, Resource.GROUP: GROUP})
        for acls in needed.sufficient():
            replace_acls(services.broker, acls)
            assert problem.message in (await ann.get("/missing")).text
        for acls in needed.insufficient():
            replace_acls(services.broker, acls)
            assert "guarded" not in (await ann.get("/missing")).text, acls


@asynchronous
async def test_the_overview_shows_a_job_that_was_given_up_to_those_who_may_describe_its_queue():
    async with secured() as services:
        await services.admin.create_topic(TOPIC)
        services.broker.shares.given_up.note_exhausted(GROUP, TopicPartition(TOPIC, 0), [StateRun(0, 0, 4, 5)])
        ann = await services.visitor(await services.console(), "ann")
        grant(services, "DESCRIBE_CONFIGS cluster")
        page = (await ann.get("/")).text
        assert ("A queue has given up jobs" in page, "guarded" in page, CALM in page) == (True, False, False)
        grant(services, "DESCRIBE group")
        assert "given up" not in (await ann.get("/")).text
        grant(services, "DESCRIBE group, DESCRIBE topic")
        assert f"has given up 1 job(s) of {TOPIC}" in (await ann.get("/")).text


@asynchronous
async def test_a_required_group_that_the_visitor_cannot_see_is_not_taken_for_one_that_never_ran():
    async with secured() as services:
        await services.admin.create_topic(TOPIC, configs={"ottla.required.groups": GROUP})
        ann = await services.visitor(await services.console(), "ann")
        grant(services, "DESCRIBE_CONFIGS topic, DESCRIBE topic")
        assert GROUP not in (await ann.get("/groups")).text
        grant(services, "DESCRIBE_CONFIGS topic, DESCRIBE topic, DESCRIBE cluster")
        assert GROUP in (await ann.get("/groups")).text


@asynchronous
async def test_a_groups_problem_reveals_a_path_only_to_those_who_may_read_the_brokers_settings():
    async with secured() as services:
        await services.admin.create_topic(TOPIC)
        (path,) = services.broker.config.log_dirs
        problem = problem_of_topic(ProblemKind.DISK_SPACE, "d", f"the disk of {path} is nearly full", TOPIC, [GROUP])
        services.broker.health.report(problem, LOG)
        ann = await services.visitor(await services.console(), "ann")
        grant(services, "DESCRIBE group, DESCRIBE topic")
        page = (await ann.get("/")).text
        assert "Producers wait" in page
        assert path not in page
        grant(services, "DESCRIBE group, DESCRIBE topic, DESCRIBE_CONFIGS cluster")
        assert path in (await ann.get("/")).text


@asynchronous
async def test_a_queue_is_shown_as_blocked_although_a_hidden_topic_has_the_name_of_its_group():
    async with secured() as services:
        for topic in (TOPIC, GROUP):
            await services.admin.create_topic(topic)
        await services.admin.groups.commit(GROUP, {TopicPartition(TOPIC, 0): 0})
        services.broker.health.report(BLOCKED, LOG)
        ann = await services.visitor(await services.console(), "ann")
        grant(services, "DESCRIBE group, DESCRIBE topic")
        for path in ("/", "/groups", f"/groups/offsets?id={GROUP}"):
            page = (await ann.get(path)).text
            assert ">Blocked<" in page
            assert "Your permissions do not allow" in page
            assert BLOCKED.message not in page


@asynchronous
async def test_looking_for_required_groups_logs_no_denial(caplog):
    async with secured() as services:
        await services.admin.create_topic(TOPIC, partitions=2)
        await services.admin.groups.commit(GROUP, {TopicPartition(TOPIC, 0): 0})
        ann = await services.visitor(await services.console(), "ann")
        grant(services, "DESCRIBE group, DESCRIBE topic")
        caplog.clear()
        with caplog.at_level(logging.INFO):
            assert GROUP in (await ann.get("/")).text
    assert "access denied" not in caplog.text


@asynchronous
async def test_a_visitor_who_may_not_see_a_problem_is_not_told_that_all_is_well(caplog):
    async with secured() as services:
        await services.admin.create_topic(TOPIC)
        services.broker.health.report(FULL, LOG)
        ann = await services.visitor(await services.console(), "ann")
        caplog.clear()
        with caplog.at_level(logging.INFO):
            await ann.get("/missing")
        assert not [record for record in caplog.records if record.name.startswith("ottla")], "no denial is logged"
        assert "You see only the problems of your groups" in (await ann.get("/")).text
        grant(services, "DESCRIBE_CONFIGS cluster")
        page = (await ann.get("/")).text
    assert "Records cannot be written" in page
    assert "You lack the Describe permission for the details of 1 problem" in page


@asynchronous
async def test_nothing_is_claimed_about_a_broker_without_reports(monkeypatch):
    monkeypatch.setattr("ottla.server.dialects.kafka.handlers.describe_configs.REPORT_ENTRY", "another name")
    async with troubled(FULL) as (_, client):
        page = (await client.get("/")).raise_for_status().text
    assert '<div id="health"></div>' in page


@asynchronous
async def test_a_broker_that_does_not_answer_is_shown_and_is_not_awaited_by_every_page(ottla_broker, monkeypatch):
    clock = ManualClock()
    async with Admin(ottla_broker.address, cluster=PATIENT) as admin:
        watch = HealthWatch(admin, clock)
        assert (await watch.read(is_refresh=False)).reports
        with monkeypatch.context() as patch:
            patch.setattr("ottla.toolkit.manage.health._ask", lambda *_: asyncio.Event().wait())
            patch.setattr("ottla.server.console.queries.health.MAX_SECONDS", 0.01)
            assert (await watch.read(is_refresh=False)).unanswered == {1: "no response within 0.01 s"}
        assert (await watch.read(is_refresh=False)).unanswered
        clock.advance(SILENCE_PAUSE_SECONDS)
        assert (await watch.read(is_refresh=False)).reports


@pytest.mark.parametrize(("free", "tone"), [(50, ""), (10, "warn"), (0, "bad")])
@asynchronous
async def test_a_disks_bar_changes_its_colour_as_it_fills(monkeypatch, free, tone):
    async def log_dirs(*_):
        return {"/data": SimpleNamespace(total_bytes=100, usable_bytes=free)}

    monkeypatch.setattr("ottla.client.admin.replicas.Replicas.log_dirs", log_dirs)
    async with troubled() as (_, client):
        assert f'class="disk {tone}"' in (await client.get("/brokers")).text
