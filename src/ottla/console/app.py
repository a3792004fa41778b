"""The console's ASGI application: its URLs, and the checks that precede every page."""

import asyncio
import secrets
from collections.abc import Mapping
from functools import partial
from typing import Final

from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.types import Receive, Scope, Send

from ottla.clock import Clock, SystemClock
from ottla.console.access_token import RequireToken
from ottla.console.guard import Guard
from ottla.console.pages import (
    brokers,
    export,
    groups,
    login,
    overview,
    produce,
    records,
    resend,
    schemas,
    security,
    topics,
    transactions,
)
from ottla.console.problems import EXPECTED, Rejected, explain
from ottla.console.sessions import Sessions
from ottla.console.settings import ConsoleSettings
from ottla.console.static_files import static_routes
from ottla.console.visit import Page, Visit, cookie_name, url
from ottla.errors import SaslAuthenticationFailed
from ottla.inputs.doubts import Doubts

TIMEOUT_SECONDS: Final = 30
MAX_FORM_BYTES: Final = 16 * 1024 * 1024
MAX_LOGIN_BYTES: Final = 64 * 1024
MAX_NEXT_LENGTH: Final = 1500
"""The longest URL to which a login returns. Quoted again, it must fit the 4 KiB that nginx allows for headers."""

VIEWS: Final[Mapping[str, Page]] = {
    "/": overview.show,
    "/topics": topics.index,
    "/topics/{topic}": records.index,
    "/topics/{topic}/tail": records.tail,
    "/topics/{topic}/records/{partition}/{offset}": records.show,
    "/topics/{topic}/export": export.download,
    "/topics/{topic}/partitions": topics.partitions,
    "/topics/{topic}/consumers": topics.consumers,
    "/topics/{topic}/settings": topics.settings,
    "/schemas": schemas.index,
    "/schemas/subject": schemas.subject,
    "/schemas/differences": schemas.differences,
    "/schemas/id": schemas.by_id,
    "/groups": groups.index,
    "/groups/offsets": groups.offsets,
    "/groups/members": groups.members,
    "/transactions": transactions.index,
    "/brokers": brokers.index,
    "/brokers/{node}": brokers.show,
    "/clients": brokers.clients,
    "/users": security.users,
    "/acls": security.acls,
}
ACTIONS: Final[Mapping[str, Page]] = {
    "/topics-create": topics.create,  # any name below /topics/ could be a topic
    "/topics/{topic}/produce": produce.produce,
    "/topics/{topic}/records/{partition}/{offset}/resend": resend.one,
    "/topics/{topic}/resend": resend.matches,
    "/resends": resend.progress,
    "/topics/{topic}/settings/{name}": topics.edit_setting,
    "/topics/{topic}/grow": topics.grow,
    "/topics/{topic}/empty": topics.empty,
    "/topics/{topic}/delete": topics.delete,
    "/groups/reset": groups.reset,
    "/groups/forget": groups.forget,
    "/groups/delete": groups.delete,
    "/transactions/abort": transactions.abort,
    "/users/set": security.set_user,
    "/users/delete": security.delete_user,
    "/acls/create": security.create_acl,
    "/acls/delete": security.delete_acl,
}
"""The pages that change the cluster. A read-only console refuses them."""


class Console:
    """The ASGI application. Call `aclose` when it has stopped."""

    def __init__(self, settings: ConsoleSettings, clock: Clock | None = None) -> None:
        self._settings = settings
        self._clock = clock or SystemClock()
        self._sessions = Sessions(settings, self._clock)
        actions = dict.fromkeys(ACTIONS, _read_only) if settings.is_read_only else ACTIONS
        routes = [
            Mount("/static", routes=static_routes()),
            *(self._route(path, page, "GET") for path, page in VIEWS.items()),
            *(self._route(path, page, "GET", "POST") for path, page in actions.items()),
            self._route("/login", login.log_in, "GET", "POST"),
            self._route("/logout", login.log_out, "POST"),
            self._route("/{path:path}", _not_found, "GET"),
        ]
        pages = Starlette(routes=routes)
        self._app = Guard(
            pages if settings.token is None else RequireToken(pages, settings.token), settings.allowed_hosts
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app(scope, receive, send)

    async def aclose(self) -> None:
        """Close all connections to the cluster."""
        await self._sessions.close()

    def _route(self, path: str, page: Page, *methods: str) -> Route:
        return Route(path, partial(self._respond, page), methods=list(methods))

    async def _respond(self, page: Page, request: Request) -> Response:
        session = await self._sessions.find(request.cookies.get(cookie_name(request, "session"), ""))
        visit = Visit(request, self._settings, self._sessions, session, self._clock.wall_ms())
        if visit.needs_login and page is not login.log_in:
            return _to_login(visit)
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                if visit.is_post:
                    await _accept_form(visit)
                if page is not login.log_out:
                    await self._sessions.verify(session, is_refresh=visit.is_refresh)
                    if not visit.needs_login:
                        visit.health = await session.health.read(is_refresh=visit.is_refresh)
                with Doubts(visit.doubts.append).applied():
                    return await page(visit)
        except ClientDisconnect:
            return Response(status_code=400)
        except EXPECTED as error:
            if isinstance(error, SaslAuthenticationFailed) and session.user is not None:  # revoked or expired
                await self._sessions.end(session)
                return _to_login(visit)
            problem = explain(error, are_brokers_reachable=bool(visit.health.reports) and not visit.health.unanswered)
            return visit.render("problem.html", problem.status, problem=problem)


async def _accept_form(visit: Visit) -> None:
    await visit.read_form(MAX_LOGIN_BYTES if visit.needs_login else MAX_FORM_BYTES)
    if not secrets.compare_digest(visit.form.get("csrf", "").encode(), visit.session.csrf_token.encode()):
        raise Rejected("The form has expired. Reload it and try again.", 403)


def _to_login(visit: Visit) -> Response:
    page = url(visit.path, **visit.request.query_params)
    return visit.redirect(url("/login", next=None if visit.is_post or len(page) > MAX_NEXT_LENGTH else page))


async def _read_only(visit: Visit) -> Response:
    raise Rejected("This console is read-only.", 403)


async def _not_found(visit: Visit) -> Response:
    raise Rejected("There is no page at this address.", 404)
