"""Transactions."""

import asyncio

from starlette.responses import Response

from ottla.client.admin.transactions import TransactionDescription
from ottla.common.inputs.wording import some
from ottla.errors import TransactionalIdNotFound
from ottla.server.console.formats import duration
from ottla.server.console.forms import Form, run_form
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import INT64_MAX, Visit, parse_integer, url
from ottla.toolkit.manage.rules import ONGOING, abort_transaction


async def index(visit: Visit) -> Response:
    async def describe(name: str) -> TransactionDescription | None:
        try:
            return await visit.admin.transactions.describe(name)
        except TransactionalIdNotFound:  # expired since it was listed
            return None

    listed = await visit.admin.transactions.list_transactions()
    topics: dict[str, str] = {}
    if visit.text("q"):  # only an open transaction has partitions
        described = await asyncio.gather(*(describe(row.transactional_id) for row in listed if row.state == ONGOING))
        topics = {one.transactional_id: " ".join(map(str, one.partitions)) for one in filter(None, described)}
    found = search(visit, listed, lambda row: f"{row.transactional_id} {topics.get(row.transactional_id, '')}")
    table = paginate(visit, sorted(found, key=lambda row: row.state != ONGOING))
    rows = await asyncio.gather(*(describe(row.transactional_id) for row in table.rows))
    return visit.render("transactions.html", table=table, rows=list(filter(None, rows)))


async def abort(visit: Visit) -> Response:
    name = visit.text("id")
    back = url("/groups/offsets", id=visit.text("group")) if visit.text("group") else "/transactions"

    async def submit() -> Response:
        await abort_transaction(visit.admin, name, parse_integer("started", visit.text("started"), 0, INT64_MAX))
        return visit.redirect(back, f"Aborted the transaction of {name}.")

    found = await visit.admin.transactions.describe(name)
    form = Form("Abort transaction", back, (), name)
    if found.state != ONGOING or found.start_time_ms is None or str(found.start_time_ms) != visit.text("started"):
        form = form._replace(note="This transaction has already ended.", is_possible=False)
    else:
        age = duration(max(0, visit.now_ms - found.start_time_ms))
        partitions = some(found.partitions) or "no partition that you may see"
        form = form._replace(
            warning="Its records are discarded, and its producer is fenced and must be restarted.",
            note=f"It has been open for {age}, and writes to {partitions}.",
        )
    return await run_form(visit, form, submit)
