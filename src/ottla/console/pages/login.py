"""Logging in and out."""

import re

from starlette.responses import Response

from ottla.console.forms import Form, FormField, run_form
from ottla.console.visit import Visit


async def log_in(visit: Visit) -> Response:
    is_local = re.fullmatch(r"/(?![/\\.])[!-~]*", visit.text("next"))
    response = visit.redirect(visit.text("next") if is_local else "/")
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
    return await run_form(visit, Form("Log in", "", fields), submit)


async def log_out(visit: Visit) -> Response:
    await visit.sessions.end(visit.session)
    response = visit.redirect("/login")
    visit.set_cookie(response, "session", "", path=None)
    return response
