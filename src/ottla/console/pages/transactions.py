"""Transactions."""

import asyncio

from starlette.responses import Response

from ottla.client.admin.rules import ONGOING, abort_transaction
from ottla.client.admin.transactions import TransactionDescription
from ottla.console.formats import duration
from ottla.console.forms import Form, run_form
from ottla.console.tables import paginate, search
from ottla.console.visit import INT64_MAX, Visit, parse_integer
from ottla.errors import TransactionalIdNotFound
from ottla.inputs.wording import some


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

    async def submit() -> Response:
        await abort_transaction(visit.admin, name, parse_integer("started", visit.text("started"), 0, INT64_MAX))
        return visit.redirect("/transactions", f"Aborted the transaction of {name}.")

    warning = "Its records are discarded, and its producer is fenced and must be restarted."
    note = _describe_open(await visit.admin.transactions.describe(name), visit)
    return await run_form(visit, Form("Abort transaction", "/transactions", (), name, warning, note), submit)


def _describe_open(found: TransactionDescription, visit: Visit) -> str:
    if found.state != ONGOING or found.start_time_ms is None or str(found.start_time_ms) != visit.text("started"):
        return "This transaction has already ended."
    age = duration(max(0, visit.now_ms - found.start_time_ms))
    return f"It has been open for {age}, and writes to {some(found.partitions) or 'no partition that you may see'}."
