"""Groups of all types: lag, members, offset resets and deletion."""

from collections import defaultdict
from typing import Final

from starlette.responses import Response

from ottla.acls import Operation
from ottla.client.admin.controller import only
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.common.inputs.times import InvalidTime
from ottla.common.inputs.wording import count_text
from ottla.common.protocol.primitives import EncodeError
from ottla.errors import GroupIdNotFound, InvalidTopicException, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.console.formats import sentence
from ottla.server.console.forms import Form, FormField, run_form
from ottla.server.console.problems import Rejected, explain
from ottla.server.console.queries.lag import list_groups, time_lags
from ottla.server.console.queries.partitions import all_topics
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import INT64_MAX, Visit, parse_integer, url
from ottla.toolkit.manage.impact import Impact, impact_of_deleting, impact_of_forgetting
from ottla.toolkit.manage.lag_causes import CauseKind, find_causes
from ottla.toolkit.manage.offset_reset import (
    GroupPositions,
    PlanOutdated,
    ResetPlan,
    ResetRefused,
    apply_reset,
    name_kind,
    plan_reset,
)
from ottla.toolkit.manage.permissions import topic_denials
from ottla.toolkit.manage.positions import RESET, parse_position
from ottla.toolkit.manage.unread import NOT_STARTED, UNKNOWN_TYPE, may_be_markers, measure_in_detail, measure_topics_of

_INVALID_INPUT: Final = (
    Rejected,
    ResetRefused,
    InvalidTime,
    InvalidTopicException,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
    EncodeError,
)
"""The errors of a reset that the visitor can correct in its form."""
_DESTINATIONS: Final = {
    "start": "to the start",
    "end": "to the end",
    "offset": "to offset {}",
    "time": "to the time {}",
    "back": "back by {}",
    "forward": "forward by {}",
}


async def index(visit: Visit) -> Response:
    await all_topics(visit.admin)
    groups = search(visit, await list_groups(visit.admin, visit.now_ms), lambda group: group.name)
    return visit.render("groups.html", table=paginate(visit, groups, "name", "type", "state", "lag"))


async def _describe(visit: Visit) -> GroupDescription:
    """Describe the group. A required group that has never run gets an empty description, so that it has pages too."""
    name = visit.text("id")
    await visit.admin.cluster.refresh()  # topics may have grown
    if not visit.is_refresh:
        await visit.offers.ask_about_group(name)
    try:
        return only(await visit.admin.groups.describe([name]))
    except GroupIdNotFound:
        if not await measure_topics_of(visit.admin, name, None):
            raise
    return GroupDescription(
        group_id=name, group_type=UNKNOWN_TYPE, state=NOT_STARTED, protocol_type="", assignor="", members=()
    )


def _home(visit: Visit) -> str:
    return url("/groups/offsets", id=visit.text("id"))


async def offsets(visit: Visit) -> Response:
    try:
        group = await _describe(visit)
    except GroupIdNotFound:
        if topic := visit.text("topic"):  # a problem links to a group, which the topic may not require any more
            return visit.redirect(url(await visit.offers.page_of(topic, "/consumers")))
        raise
    owners: defaultdict[TopicPartition, list[str]] = defaultdict(list)
    for member in group.members:
        for partition in member.assignment or ():
            owners[partition].append(member.client_id or member.member_id)
    rows, progress = (await measure_in_detail(visit.admin, [group]))[group.group_id]
    causes = await find_causes(visit.admin, group, rows, visit.health, visit.now_ms)
    rows = sorted(({row.partition: row for row in rows} | progress.awaited).values())
    table = paginate(visit, rows, "partition", "lag")
    await visit.offers.ask_about_topics({row.partition.topic for row in table.rows})
    return visit.render(
        "offsets.html",
        group=group,
        table=table,
        owners=owners,
        lag=progress.unread,
        causes=[cause for cause in causes if cause.kind is not CauseKind.BLOCKED],  # a blockage has its own message
        missed=progress.missed,
        may_be_markers=may_be_markers(progress.missed),
        deleted_before_start=progress.deleted_before_start,
        awaited=sum(row.lag or 0 for row in progress.awaited.values()),
        uncommitted=progress.uncounted,
        unavailable=sum(not row.is_available for row in rows),
        ages=await time_lags(visit.admin, table.rows, visit.now_ms),
    )


async def members(visit: Visit) -> Response:
    group = await _describe(visit)
    return visit.render("members.html", group=group, table=paginate(visit, group.members))


async def reset(visit: Visit) -> Response:
    """Preview a reset, then commit exactly the previewed offsets. If they are out of date, show a new preview."""
    group = await _describe(visit)
    is_share = bool(visit.text("share"))
    plan = problem = None
    if visit.is_post:
        try:
            return await _apply(visit, is_new=group.state == NOT_STARTED, is_share=is_share)
        except PlanOutdated as error:
            problem = explain(Rejected(f"{sentence(str(error))} Check this new preview.", 409))
    try:
        plan = await _preview(visit, is_share=is_share)
    except _INVALID_INPUT as error:
        problem = explain(error)
    changes = [] if plan is None else plan.changes
    if plan is not None:
        plan.impact.check()  # above the preview, whose button confirms it
    status = problem.status if problem is not None and visit.is_post else 200
    return visit.render(
        "reset.html",
        status,
        group=group,
        table=paginate(visit, changes),
        plan=plan,
        plan_text=plan and _format_plan(plan),
        action=plan and _name_action(visit, plan),
        kind=name_kind(is_share=is_share),
        problem=problem,
    )


def _name_action(visit: Visit, plan: ResetPlan) -> str:
    """Say what the button does. The form above it may show other values, for example after the browser's Back."""
    destination = _DESTINATIONS[visit.text("to")].format(visit.text("at").strip())
    if any(change.remark for change in plan.changes):
        destination = "to the nearest offsets"
    return f"Move the group {destination} in {count_text(len(plan.changes), 'partition')}"


async def _apply(visit: Visit, *, is_new: bool, is_share: bool) -> Response:
    offsets, positions = _parse_plan(visit.text("plan"))
    results = await apply_reset(visit.admin, visit.text("id"), offsets, positions, is_share=is_share)
    if failed := [f"{partition}: {error}" for partition, error in results.items() if error is not None]:
        raise Rejected(f"{len(failed)} of {len(results)} offsets were not reset. {failed[0]}")
    created = f" The group was created as {name_kind(is_share=is_share)}." if is_new else ""
    return visit.redirect(_home(visit), f"The offsets were reset.{created}")


async def _preview(visit: Visit, *, is_share: bool) -> ResetPlan | None:
    to, at = visit.text("to"), visit.text("at").strip()
    if to in ("start", "end"):
        text = to
    elif to == "time":
        text = f"@{at}"
    elif to in (signs := {"offset": "", "back": "-", "forward": "+"}):
        text = f"{signs[to]}{parse_integer('Value', at, 0, INT64_MAX)}"
    else:
        return None
    partition = visit.integer("partition")
    partitions = [] if partition is None else [partition]
    target = parse_position(text, RESET, visit.now_ms)
    topics = visit.text("topic").replace(",", " ").split()
    plan = await plan_reset(visit.admin, visit.text("id"), target, topics, partitions, is_share=is_share)
    if denials := await topic_denials(visit.admin, {one.row.partition.topic for one in plan.changes}, Operation.READ):
        raise denials[min(denials)]
    return plan


def _format_plan(plan: ResetPlan) -> str:
    offsets = [f"{change.row.partition}:{change.offset}" for change in plan.changes]
    return " ".join([plan.positions.digest, str(plan.positions.finished_jobs), *offsets])


def _parse_plan(text: str) -> tuple[dict[TopicPartition, int], GroupPositions]:
    if len(text.split()) < 3:
        raise Rejected("Preview the reset first.")
    digest, finished_jobs, *items = text.split()
    offsets = {}
    for item in items:
        name, _, offset = item.rpartition(":")
        topic, _, partition = name.rpartition("-")
        offsets[TopicPartition(topic, parse_integer("plan", partition))] = parse_integer("plan", offset, 0, INT64_MAX)
    return offsets, GroupPositions(digest, parse_integer("plan", finished_jobs, 0, INT64_MAX))


async def forget(visit: Visit) -> Response:
    group = await _describe(visit)
    partitions = [row.partition for row in await visit.admin.groups.lag(group.group_id)]
    if not partitions:
        return visit.redirect(_home(visit), "The group has no offsets to delete.")
    topics = {partition.topic for partition in partitions}
    denials = await topic_denials(visit.admin, topics, Operation.READ)
    if denials.keys() == topics:
        raise denials[min(denials)]
    partitions = [partition for partition in partitions if partition.topic not in denials]

    async def submit() -> Response:
        topic = visit.text("topic")
        chosen = [partition for partition in partitions if partition.topic == topic]
        (await impact_of_forgetting(visit.admin, group.group_id, chosen)).check()
        if group.group_type == SHARE:
            await visit.admin.share_groups.delete_offsets(group.group_id, [topic])
        else:
            await visit.admin.groups.delete_offsets(group.group_id, chosen)
        return visit.redirect(_home(visit), f"Deleted the offsets for {topic}.")

    fields = [FormField("topic", "Topic", choices=sorted({partition.topic for partition in partitions}))]
    warning = "The group loses its position in this topic."
    note = _as_note(visit, await impact_of_forgetting(visit.admin, group.group_id, partitions))
    return await run_form(visit, Form("Delete offsets", _home(visit), fields, group.group_id, warning, note), submit)


def _as_note(visit: Visit, impact: Impact) -> str:
    """Show the harms before the form is sent. Afterwards, they are the likely mistake that has stopped it."""
    if not impact.harms:
        return "To skip unread records or to discard waiting jobs, reset the group to the end instead."
    return "" if visit.is_post else sentence(impact.text)


async def delete(visit: Visit) -> Response:
    impact = await impact_of_deleting(visit.admin, [visit.text("id")])

    async def submit() -> Response:
        impact.check()
        await visit.admin.groups.delete([visit.text("id")])
        return visit.redirect("/groups", f"Deleted group {visit.text('id')}.")

    warning = "Its offsets are deleted permanently, so consumers that join later may skip or repeat records."
    note = _as_note(visit, impact)
    return await run_form(visit, Form("Delete group", _home(visit), (), visit.text("id"), warning, note), submit)
