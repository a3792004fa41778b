"""Topics: the list, partitions, consumers and settings."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import Final

from starlette.responses import Response

from ottla.client.admin.admin import BROKER_DEFAULT, Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.admin.controller import only
from ottla.client.network.metadata import TopicInfo
from ottla.common.config.documentation import has_effect, sentence
from ottla.common.config.setting import Scope
from ottla.common.config.topic_settings import MIRROR, REQUIRED_GROUPS, TOPIC_SETTINGS
from ottla.errors import KafkaError, UnsupportedVersion
from ottla.server.console.formats import UNKNOWN, duration
from ottla.server.console.forms import Form, FormField, is_confirmed, parse_pairs, run_form
from ottla.server.console.problems import Rejected
from ottla.server.console.queries.lag import list_groups
from ottla.server.console.queries.letters import find_lost_letters
from ottla.server.console.queries.partitions import all_topics, describe_partitions
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import Visit, parse_integer, url
from ottla.toolkit.manage.losses import loss_of_topic
from ottla.toolkit.manage.retention import can_delete_records, value_after
from ottla.toolkit.manage.rules import (
    TRIM_SETTINGS,
    as_one_doubt,
    check_group_names,
    check_new_topic,
    check_not_internal,
    check_retention,
    check_topic_settings,
    collect_settings,
    trim_refusal,
    trim_refusal_by,
)
from ottla.toolkit.manage.setting_changes import check_change
from ottla.toolkit.manage.sizes import partitions_of, total
from ottla.toolkit.manage.topic_settings import mirror_source, required_groups, source_in, topic_settings
from ottla.toolkit.manage.unread import measure_required

MAX_REPLICAS: Final = 2**15 - 1
PROPAGATION_SECONDS: Final = 0.15
"""Kafka's brokers learn of a change shortly after the controller confirms it; the next page should show it."""
HIGH_WATERMARK: Final = -1
_DELETION_WARNING: Final = (
    "Records that the new value no longer retains are deleted permanently. You see their number first."
)
_CONFIRM: Final = FormField("confirm", "Type the topic's name to confirm", is_required=True)


@dataclass(slots=True)
class TopicRow:
    info: TopicInfo
    name: str
    partitions: int
    records: int | None = None
    size: int | None = None
    cleanup: str = UNKNOWN
    retention: str = UNKNOWN
    mirror_source: str | None = None


async def index(visit: Visit) -> Response:
    topics = [topic for topic in await all_topics(visit.admin) if visit.text("internal") or not topic.is_internal]
    rows = [TopicRow(one, one.name, len(one.partitions)) for one in search(visit, topics, lambda one: one.name)]
    current_page = partial(paginate, visit, rows, "name", "partitions", "records", "size")
    needs_all = visit.text("sort").removeprefix("-") in ("records", "size")
    await _add_sizes(visit.admin, rows if needs_all else current_page().rows)
    table = current_page()
    await _add_settings(visit.admin, table.rows)
    await visit.offers.ask_about_topics([row.name for row in table.rows])
    return visit.render("topics.html", table=table)


async def _add_sizes(admin: Admin, rows: Sequence[TopicRow]) -> None:
    by_name = {row.name: row for row in rows}
    for name, group in groupby(await describe_partitions(admin, [row.info for row in rows]), lambda one: one.topic):
        parts = list(group)
        by_name[name].records = total(part.records for part in parts)
        by_name[name].size = total(part.size for part in parts)


async def _add_settings(admin: Admin, rows: Sequence[TopicRow]) -> None:
    by_name = {row.name: row for row in rows}
    for topic, entries in (await topic_settings(admin, by_name, ["cleanup.policy", "retention.ms", MIRROR])).items():
        row, values = by_name[topic], {name: entry.value or "" for name, entry in entries.items()}
        row.cleanup = values.get("cleanup.policy", UNKNOWN)
        row.mirror_source = source_in(entries)
        if row.mirror_source:
            row.retention = "as its source"
        elif retention := values.get("retention.ms"):
            expires = "delete" in row.cleanup and retention.isdecimal()
            row.retention = duration(int(retention)) if expires else "no time limit"


async def render_topic(visit: Visit, topic: TopicInfo, template: str, status: int = 200, **values: object) -> Response:
    """Render one of a topic's tabs. A page that refreshes itself keeps its heading."""
    found = {} if visit.is_refresh else await topic_settings(visit.admin, [topic.name], TRIM_SETTINGS)
    await visit.offers.ask_about_topics([topic.name])
    entries = found.get(topic.name, {})
    can_empty = trim_refusal_by(entries, topic) is None
    return visit.render(template, status, topic=topic, mirror_source=source_in(entries), can_empty=can_empty, **values)


async def check_not_mirror(visit: Visit, topic: TopicInfo) -> None:
    """Raise `Rejected` instead of offering a write that the broker would refuse."""
    if source := await mirror_source(visit.admin, topic.name):
        raise Rejected(
            f"{topic.name} is a read-only mirror of {source}. `ottla mirror promote` makes it writable.", 403
        )


async def partitions(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    rows = await describe_partitions(visit.admin, [topic])
    return await render_topic(visit, topic, "partitions.html", table=paginate(visit, rows, "records", "size"))


async def consumers(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    try:
        groups = await list_groups(visit.admin, visit.now_ms, topic.name)
    except UnsupportedVersion as error:
        return await render_topic(visit, topic, "consumers.html", unsupported=error)
    required = await measure_required(visit.admin, topic, await required_groups(visit.admin, topic.name))
    table = paginate(visit, groups, "name", "type", "state", "lag")
    return await render_topic(visit, topic, "consumers.html", table=table, required=required)


async def settings(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    try:
        entries = search(visit, (await _settings_of(visit)).values(), lambda entry: entry.name)
    except UnsupportedVersion as error:
        return await render_topic(visit, topic, "settings.html", unsupported=error)
    return await render_topic(visit, topic, "settings.html", entries=entries)


async def _settings_of(visit: Visit) -> dict[str, ConfigEntry]:
    """A broker describes `ottla.required.groups` only when it is set, so it is added wherever it could be set."""
    topic = visit.text("topic")
    entries = only(await visit.admin.describe_configs([ConfigResource.topic(topic)]))
    is_kafka = bool(visit.health.without_report) and not visit.health.reports
    if REQUIRED_GROUPS not in entries and not is_kafka:
        entries[REQUIRED_GROUPS] = ConfigEntry(REQUIRED_GROUPS, None, ConfigSource.DEFAULT, False, False, ())
    return dict(sorted(entries.items()))


async def edit_setting(visit: Visit) -> Response:
    topic, name = visit.text("topic"), visit.text("name")
    entry = (await _settings_of(visit)).get(name)
    if entry is None:
        raise Rejected(f"Topics have no setting {name!r}.", 404)
    back = url(await visit.offers.page_of(topic, "/settings"))

    async def submit() -> Response:
        value = None if visit.form.get("reset") else collect_settings([(name, visit.text("value").strip())])[name]
        check_topic_settings(topic, {name: value})
        if not is_confirmed(visit):  # the visitor has seen the counts
            await check_change(visit.admin, ConfigResource.topic(topic), {name: value}, visit.now_ms)
        await visit.admin.alter_configs({ConfigResource.topic(topic): {name: value}})
        return await _changed(visit, back, f"Saved {name}.")

    description = sentence(Scope.TOPIC, name)
    hint = description.replace("`", "") if description and has_effect(Scope.TOPIC, name) else ""
    fields = [
        FormField("value", name, value=entry.value or "", hint=hint),
        FormField("reset", "Use the default", "checkbox", hint=_describe_default(topic, entry)),
    ]
    warning = _DELETION_WARNING if can_delete_records(name) else ""
    return await run_form(visit, Form("Change setting", back, fields, topic, warning), submit)


def _describe_default(topic: str, entry: ConfigEntry) -> str:
    value = value_after(entry, ConfigResource.topic(topic), {entry.name: None}, entry.name)
    if value is None and (setting := TOPIC_SETTINGS.get(entry.name)):  # a broker lists only the values that are set
        value = setting.format(setting.effective_default)
    return f"The default is {value}." if value else "The default is empty."


async def create(visit: Visit) -> Response:
    async def submit() -> Response:
        name = visit.text("name").strip()
        configs = collect_settings(
            (key, value.strip()) for key, value in parse_pairs("Settings", visit.text("settings"))
        )
        check_new_topic(name, configs)
        with as_one_doubt():
            await check_group_names(visit.admin, name, configs)
            check_retention(configs)
        await visit.admin.create_topic(
            name,
            partitions=visit.integer("partitions", 1) or BROKER_DEFAULT,
            replication_factor=visit.integer("replicas", 1, MAX_REPLICAS) or BROKER_DEFAULT,
            configs=configs,
        )
        with suppress(KafkaError):
            await visit.admin.cluster.topic(name)  # waits until the broker knows it
        return visit.redirect(url(await visit.offers.page_of(name)), f"Created topic {name}.")

    fields = [
        FormField("name", "Name", hint="Letters, digits, dots, underscores and hyphens.", is_required=True),
        FormField("partitions", "Partitions", "number", hint="Leave empty for the broker's default."),
        FormField("replicas", "Replication factor", "number", hint="Leave empty for the broker's default."),
        FormField("settings", "Settings", "textarea", hint="One per line, such as cleanup.policy=compact."),
    ]
    return await run_form(visit, Form("Create topic", "/topics", fields), submit)


async def grow(visit: Visit) -> Response:
    check_not_internal(visit.text("topic"), "growing")
    topic = await visit.admin.describe_topic(visit.text("topic"))
    await check_not_mirror(visit, topic)
    back = url(f"/topics/{topic.name}/partitions")

    async def submit() -> Response:
        await visit.admin.grow_topic(topic.name, parse_integer("New total", visit.text("total"), 1))
        return await _changed(visit, back, "Added partitions.")

    fields = [FormField("total", "New total", "number", str(len(topic.partitions) + 1), is_required=True)]
    warning = "Partitions cannot be removed later, and existing keys may map to different partitions."
    return await run_form(visit, Form("Add partitions", back, fields, topic.name, warning), submit)


async def empty(visit: Visit) -> Response:
    check_not_internal(visit.text("topic"), "emptying")
    topic = await visit.admin.describe_topic(visit.text("topic"))
    await check_not_mirror(visit, topic)
    if refusal := await trim_refusal(visit.admin, topic):
        raise Rejected(f"{refusal.message}.")
    back = url(await visit.offers.page_of(topic.name))

    async def submit() -> Response:
        await _check_deletion(visit, topic)
        results = await visit.admin.delete_records(
            dict.fromkeys(partitions_of([topic]), HIGH_WATERMARK), return_errors=True
        )
        failed = {partition: result for partition, result in results.items() if isinstance(result, KafkaError)}
        if len(failed) == len(results):
            raise next(iter(failed.values()))
        if failed:
            raise Rejected(
                f"{len(failed)} of {len(results)} partitions were not emptied: {next(iter(failed.values()))}"
            )
        return visit.redirect(back, f"Emptied topic {topic.name}.")

    warning = "All of its records are deleted permanently. Its settings stay, and new records continue its offsets."
    form = Form("Empty topic", back, [_CONFIRM], topic.name, warning)
    return await run_form(visit, await _with_loss(visit, form, topic), submit)


async def delete(visit: Visit) -> Response:
    name = visit.text("topic")
    check_not_internal(name, "deleting")
    topic = await visit.admin.describe_topic(name)

    async def submit() -> Response:
        await _check_deletion(visit, topic)
        await visit.admin.delete_topic(name)
        return await _changed(visit, "/topics", f"Deleted topic {name}.")

    warning = "All of its records are deleted permanently."
    form = Form("Delete topic", url(await visit.offers.page_of(name)), [_CONFIRM], name, warning)
    return await run_form(visit, await _with_loss(visit, form, topic), submit)


async def _with_loss(visit: Visit, form: Form, topic: TopicInfo) -> Form:
    """Let a form show the topic's records, the groups that have not read them, and its unfinished dead letters."""
    if _has_typed_name(visit, topic.name):  # a count would now delay the deletion, which would take newer records
        return form
    loss, letters = await asyncio.gather(loss_of_topic(visit.admin, topic), find_lost_letters(visit.admin, topic))
    note = f"{letters.text[0].upper()}{letters.text[1:]}." if letters.harms else ""
    return form._replace(template="topic_loss.html", note=note, details={"loss": loss})


def _has_typed_name(visit: Visit, name: str) -> bool:
    return visit.form.get(_CONFIRM.name, "").strip() == name


async def _check_deletion(visit: Visit, topic: TopicInfo) -> None:
    if not _has_typed_name(visit, topic.name):
        raise Rejected("The name does not match. Nothing was deleted.")
    if not is_confirmed(visit):
        (await find_lost_letters(visit.admin, topic, is_patient=True)).check()


async def _changed(visit: Visit, target: str, notice: str) -> Response:
    await asyncio.sleep(PROPAGATION_SECONDS)
    return visit.redirect(target, notice)
