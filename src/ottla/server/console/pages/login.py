"""Logging in and out, and what happens to a request whose login has ended.

Such a request does nothing. The login page says so, and the next login leads back to the page that the request came
from. It never repeats the request: the visitor sends a form again, or starts a download again, after seeing the page.
"""

import re
from typing import Final
from urllib.parse import unquote

from starlette.responses import Response

from ottla.server.console.forms import Form, FormField, run_form
from ottla.server.console.visit import Visit, cookie_name, url

MAX_NEXT_LENGTH: Final = 1500
"""The longest URL to which a login returns. Quoted again, it must fit the 4 KiB that nginx allows for headers."""
_UNDONE: Final = {
    "form": "The form was not sent, so nothing was produced or changed.",
    "download": "Nothing was downloaded.",
    "tail": "The live tail was interrupted.",
    "resend": "A resend does not go on after its login has ended.",
}
"""What was not done. An address carries only the key, so that no link can put its own text on the login page."""


def ask_for_login(visit: Visit, undone: str | None) -> Response:
    """Answer a request that needs a login. `undone` is a key of `_UNDONE`, or None for an ordinary page."""
    path, query = visit.path, dict(visit.request.query_params)
    if undone != "download" and not (visit.is_post or _had_login(visit)):  # a first visit has interrupted nothing
        undone = None
    if undone == "download":  # a download has no page of its own
        path = path if "download" in query else path.removesuffix("/export")
        query = {name: value for name, value in query.items() if name not in ("download", "format")}
    page = url(path, **query)
    return visit.redirect(url("/login", next=page if len(page) <= MAX_NEXT_LENGTH else None, undone=undone))


def _had_login(visit: Visit) -> bool:
    return bool(visit.request.cookies.get(cookie_name(visit.request, "session")))


def _is_own_page(target: str) -> bool:
    """A browser takes `//` for another site, and `..` may lead to another application behind the same proxy."""
    path = unquote(target.partition("?")[0])
    return bool(re.fullmatch(r"/[!-~]*", target)) and not re.search(r"//|\\|/\.\.?(/|#|$)", path)


async def log_in(visit: Visit) -> Response:
    returns = _is_own_page(visit.text("next"))
    undone = _UNDONE.get(visit.text("undone"), "")
    response = visit.redirect(visit.text("next") if returns else "/", warning=undone)
    if not visit.needs_login:
        return response

    async def submit() -> Response:
        session = await visit.sessions.log_in(visit.text("mechanism"), visit.text("user"), visit.text("password"))
        visit.set_cookie(response, "session", session.id, path=None)  # other applications behind a proxy never get it
        return response

    takes_tokens = "OAUTHBEARER" in visit.settings.mechanisms
    fields = [
        FormField("user", "User name", is_required=not takes_tokens),
        FormField("password", "Password or token" if takes_tokens else "Password", "password", is_required=True),
        FormField("mechanism", "Mechanism", choices=visit.settings.mechanisms, hint="Use your Kafka credentials."),
    ]
    note = f"You are not logged in. {undone}" if undone else ""
    if _had_login(visit):
        note = f"Your login has ended. {undone} Log in again{' to return to your page' if returns else ''}."
    visit.has_unsent_form = visit.text("undone") == "form"
    page = await run_form(visit, Form("Log in", "", fields, note=note), submit)
    if visit.text("undone") == "download" and not visit.is_post:
        page.status_code = 403  # or "Save link as" and curl would take this page for the file
    return page


async def log_out(visit: Visit) -> Response:
    visit.sessions.end(visit.session)
    response = visit.redirect("/login")
    visit.set_cookie(response, "session", "", path=None)
    return response
