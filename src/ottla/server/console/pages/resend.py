"""Resend one record, edited or not, or all matches of a search."""

import asyncio
from functools import partial
from typing import Final

from starlette.responses import Response

from ottla.client.network.metadata import TopicInfo
from ottla.client.registry.errors import RegistryError
from ottla.client.worker.replay_marks import is_mark
from ottla.common.inputs.wording import count_text
from ottla.common.records.record import Headers, Record
from ottla.model import IsolationLevel
from ottla.server.console.editing import Editor, HeaderEditor, editor_for
from ottla.server.console.forms import ANYWAY, Form, FormField, InvalidFields, encode_fields, run_form
from ottla.server.console.pages import produce, selection
from ottla.server.console.pages.topics import check_not_mirror
from ottla.server.console.problems import EXPECTED, explain
from ottla.server.console.queries.browsing import write_of
from ottla.server.console.queries.letters import LetterState, is_receipt, state_of
from ottla.server.console.queries.outcomes import Outcome, Outcomes, find_outcomes
from ottla.server.console.queries.writing import UsedSchemas, stored_schema
from ottla.server.console.resending import Phase, ResendPlan
from ottla.server.console.visit import Visit, url
from ottla.toolkit.manage.impact import Impact
from ottla.toolkit.manage.permissions import writing_to
from ottla.toolkit.manage.rules import check_not_internal
from ottla.toolkit.manage.topic_settings import mirror_source
from ottla.toolkit.search.fetching import committed_ranges
from ottla.toolkit.search.parts import Part

PATIENCE_SECONDS: Final = 1.0
"""How long a request waits for a job, so that a short one needs no page of progress."""
REGISTRY_SECONDS: Final = 10.0
_LETTER_WARNINGS: Final[dict[LetterState | None, str]] = {
    LetterState.FINISHED: "A copy would be handled again, because a replay or a worker has finished this dead letter.",
    LetterState.REPLACED: "The job may run twice, because a later dead letter has replaced this provisional one.",
    LetterState.UNKNOWN: "A replay may have finished this dead letter already, because not all receipts could be read.",
}


async def one(visit: Visit) -> Response:
    source = await visit.admin.describe_topic(visit.text("topic"))
    run = await selection.named_record(visit, source)
    record = run.records[0]
    parts = dict(zip(("key", "value"), await selection.decoder_of(visit).decode(record), strict=True))
    editors = {name: await _editor(visit, name, part, record.headers) for name, part in parts.items()}
    header_editor = HeaderEditor(record.headers)
    outcomes = await find_outcomes(visit.admin, source.name, filter(None, [write_of(run, record)]))

    async def submit() -> Response:
        target = await _target(visit)
        for name, editor in editors.items():
            if visit.form.get(f"{name}_form", editor.hint) != editor.hint:  # the registry has come or gone
                raise InvalidFields({name: "It was shown in another form than it has now. Open this page again."})
        edited = encode_fields(
            visit,
            {name: partial(editor.result, visit.text(name, editor.text)) for name, editor in editors.items()}
            | {"headers": partial(header_editor.result, visit.text("headers", header_editor.text))},
        )
        value, headers = None if visit.text("tombstone") else edited["value"], edited["headers"]
        schemas = UsedSchemas()
        schemas.add(edited["key"], value, headers)
        (await _impact_on_readers(visit, target.name, schemas)).check()
        # The record's producer may hash keys in another way than ours, as librdkafka does.
        stays = target.name == source.name and edited["key"] == record.key
        return await produce.send(
            visit, target, edited["key"], value, headers, run.partition.partition if stays else None
        )

    await visit.offers.ask_about_topics([source.name])
    is_writable = visit.offers.on_topic(source.name, "WRITE") and not await mirror_source(visit.admin, source.name)
    fields = [FormField("target", "Send to topic", value=source.name if is_writable else "", is_required=True)]
    for name, editor in editors.items():
        fields.append(FormField(name, name.title(), "textarea" if editor.encode else "note", editor.text, editor.hint))
        fields.append(FormField(f"{name}_form", "", "hidden", editor.hint))
    fields.append(produce.TOMBSTONE)
    if header_editor.is_editable:
        fields.append(FormField("headers", "Headers", "textarea", header_editor.text, "One NAME=VALUE per line."))
    else:
        fields.append(
            FormField("headers", "Headers", "note", hint="They are too many to edit, and are sent as stored.")
        )
    hint = f"Leave empty to stay in partition {run.partition.partition}. With another topic or key, the key decides."
    fields.append(produce.PARTITION._replace(hint=hint))
    subject = f"{source.name}, partition {run.partition.partition}, offset {record.offset}"
    back = url(visit.path.removesuffix("/resend"))
    replayed = "" if visit.is_post else await _replay_warning(visit, source, run.partition.partition, record)
    note = f"{_uncommitted(outcomes)} {replayed}".strip()
    return await run_form(visit, Form("Resend record", back, fields, subject, note=note), submit)


async def _impact_on_readers(visit: Visit, target: str, schemas: UsedSchemas) -> Impact:
    """Find the keys and values that do not fit the target's subjects."""
    if (registry := selection.registry_of(visit)) is None:
        return Impact()
    try:
        async with asyncio.timeout(REGISTRY_SECONDS):
            misfits = {part: await schemas.count_misfits(registry, target, part) for part in ("key", "value")}
    except (RegistryError, TimeoutError) as error:
        reason = str(error) or "the registry does not answer"
        return Impact([f"the consumers of {target} may fail, because its schemas could not be checked: {reason}"])
    harms = []
    for part, count in misfits.items():
        if count:
            misfit = f"{count_text(count, part)} whose schema is missing or is no version of {target}-{part}"
            harms.append(f"the consumers of {target} may fail on {misfit}")
    return Impact(harms)


async def _replay_warning(visit: Visit, source: TopicInfo, partition: int, record: Record) -> str:
    if is_receipt(record):
        return "This record is the receipt of a replay, and holds no data for a consumer."
    if is_mark(record):
        return "This record marks the progress of a replay, and holds no data for a consumer."
    return _LETTER_WARNINGS.get(await state_of(visit.admin, source, partition, record, is_patient=True), "")


async def _editor(visit: Visit, name: str, part: Part, headers: Headers) -> Editor:
    registry, schema = selection.registry_of(visit), None
    if registry is not None and part.encoded is not None and part.schema_id is not None:
        schema = await stored_schema(registry, part.encoded, headers, name)
    return editor_for(part, schema, headers, is_key=name == "key")


def _uncommitted(outcomes: Outcomes) -> str:
    if all(outcome is Outcome.COMMITTED for outcome in outcomes.values()):
        return ""
    return "This record's transaction is not known to be committed, but every consumer will get the copy."


async def _target(visit: Visit) -> TopicInfo:
    """Return the topic to send to, which is never created on the way. Raises `InvalidFields`."""
    try:
        name = visit.text("target").strip()
        with writing_to(name):
            target = await visit.admin.describe_topic(name)
        check_not_internal(name, "writing to")
        await check_not_mirror(visit, target)
    except EXPECTED as error:
        problem = explain(error)
        raise InvalidFields({"target": problem.detail}, problem.status) from None
    return target


async def matches(visit: Visit) -> Response:
    source = await visit.admin.describe_topic(visit.text("topic"))
    selection.search_of(visit)  # an invalid search gets no form
    partitions = selection.chosen_partitions(visit, source)
    description = _describe(visit, source)

    async def submit() -> Response:
        target = await _target(visit)
        keeps_partitions = bool(visit.text("keep_partitions")) or target.name == source.name
        if keeps_partitions and partitions[-1].partition >= len(target.partitions):
            problem = f"{target.name} has no partition {partitions[-1].partition}."
            raise InvalidFields({"keep_partitions": problem})
        logs, warnings = await committed_ranges(visit.admin, partitions)
        selected = await selection.selected_ranges(visit, partitions, IsolationLevel.READ_COMMITTED)
        ranges = {key: range(selected[key].start, log.stop) for key, log in logs.items()}  # the ends that were checked
        search = await selection.whole_search_of(visit, source)
        plan = ResendPlan(source, ranges, search, description, target.name, keeps_partitions, tuple(warnings))
        job = visit.session.resends.start(plan, selection.decoder_of(visit))
        await job.wait(PATIENCE_SECONDS)
        return visit.redirect(url("/resends", id=job.id))

    fields = [
        FormField("target", "Send to topic", hint="Keys, values and headers are sent as stored.", is_required=True),
        FormField(
            "keep_partitions",
            "Keep each record's partition",
            "checkbox",
            hint="Within one topic, it is always kept. Otherwise its key decides.",
        ),
    ]
    back = url(await visit.offers.page_of(source.name), **visit.request.query_params)
    return await run_form(visit, Form("Preview resend", back, fields, description), submit)


def _describe(visit: Visit, source: TopicInfo) -> str:
    words = [f"The {'unfinished dead letters' if visit.text('unfinished') else 'committed records'} of {source.name}"]
    if visit.text("partition").strip():
        words.append(f"in partition {visit.text('partition')}")
    if visit.text("from") in ("offset", "time"):
        words.append(f"from {visit.text('from')} {visit.text('at')}")
    if visit.text("q"):
        words.append(f"that contain “{visit.text('q')}”" + (f" in the {visit.text('in')}" if visit.text("in") else ""))
    if visit.text("where").strip():
        words.append(f"where {visit.text('where')}")
    return " ".join(words)


async def progress(visit: Visit) -> Response:
    job = visit.session.resends.find(visit.text("id"))
    impact = await _impact_on_readers(visit, job.plan.target, job.schemas) if job.phase is Phase.READY else Impact()
    wants_to_send = visit.form.get("action") == "send"
    is_unconfirmed = wants_to_send and bool(impact.harms) and not visit.form.get(ANYWAY.name)
    if visit.is_post and not is_unconfirmed:
        if wants_to_send:
            job.send()
        else:
            job.stop()
        await job.wait(PATIENCE_SECONDS)
        return visit.redirect(url("/resends", id=job.id))
    outcomes = {row.write: Outcome.COMMITTED for row in job.rows}
    marks_raw = bool(impact.harms) and await selection.has_schema(visit, job.plan.target)
    await visit.offers.ask_about_topics([job.plan.source.name, job.plan.target])
    status = 400 if is_unconfirmed else 200
    return visit.render("resend.html", status, job=job, doubt=impact.text, marks_raw=marks_raw, outcomes=outcomes)
