"""Transactions."""

from __future__ import annotations

import asyncio

from starlette.responses import Response

from ottla.client.admin.rules import ONGOING, abort_transaction
from ottla.client.admin.transactions import TransactionDescription
from ottla.console.forms import Form, run_form
from ottla.console.tables import paginate, search
from ottla.console.visit import INT64_MAX, Visit, parse_integer
from ottla.errors import TransactionalIdNotFound


async def index(visit: Visit) -> Response:
    async def describe(name: str) -> TransactionDescription | None:
        try:
            return await visit.admin.transactions.describe(name)
        except TransactionalIdNotFound:  # expired since it was listed
            return None

    listed = search(visit, await visit.admin.transactions.list_transactions(), lambda row: row.transactional_id)
    table = paginate(visit, sorted(listed, key=lambda row: row.state != ONGOING))
    rows = await asyncio.gather(*(describe(row.transactional_id) for row in table.rows))
    return visit.render("transactions.html", table=table, rows=list(filter(None, rows)))


async def abort(visit: Visit) -> Response:
    name = visit.text("id")

    async def submit() -> Response:
        await abort_transaction(visit.admin, name, parse_integer("started", visit.text("started"), 0, INT64_MAX))
        return visit.redirect("/transactions", f"Aborted the transaction of {name}.")

    warning = "Its records are discarded, and its producer is fenced and must be restarted."
    return await run_form(visit, Form("Abort transaction", "/transactions", (), name, warning), submit)
