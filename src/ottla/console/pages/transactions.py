"""Transactions."""

from __future__ import annotations

import asyncio
from typing import Final

from starlette.responses import Response

from ottla.client.admin.transactions import TransactionDescription
from ottla.console.forms import Form, run_form
from ottla.console.problems import Rejected
from ottla.console.tables import paginate, search
from ottla.console.visit import Visit
from ottla.errors import TransactionalIdNotFound

ONGOING: Final = "Ongoing"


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
        current = await visit.admin.transactions.describe(name)
        if current.state != ONGOING or visit.text("started") != str(current.start_time_ms):
            raise Rejected("This transaction has already ended. Nothing was aborted.")
        await visit.admin.transactions.fence(name)
        return visit.redirect("/transactions", f"Aborted the transaction of {name}.")

    warning = "Its records are discarded, and its producer is fenced and must be restarted."
    return await run_form(visit, Form("Abort transaction", "/transactions", (), name, warning), submit)
