"""The console's ASGI application: its URLs, and the checks that precede every page."""

import asyncio
import secrets
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.types import Receive, Scope, Send

from ottla.common.clock import Clock, SystemClock
from ottla.common.inputs.doubts import Doubts
from ottla.errors import SaslAuthenticationFailed
from ottla.server.console.access_token import RequireToken
from ottla.server.console.guard import Guard
from ottla.server.console.pages import (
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
from ottla.server.console.problems import EXPECTED, Rejected, explain
from ottla.server.console.sessions import PERMISSIONS_SECONDS, VERIFY_SECONDS, Sessions
from ottla.server.console.settings import ConsoleSettings
from ottla.server.console.static_files import static_routes
from ottla.server.console.visit import Page, Visit, cookie_name
from ottla.server.web.hosts import HostRules

TIMEOUT_SECONDS: Final = 30
MAX_FORM_BYTES: Final = 16 * 1024 * 1024
MAX_LOGIN_BYTES: Final = 64 * 1024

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
_INTERRUPTED: Final[Mapping[Page, str]] = {export.download: "download", records.tail: "tail", resend.progress: "resend"}
"""What the end of a login interrupts on a page, besides its form."""
_ABOUT_CLUSTER: Final = (security.users, security.acls, brokers.index)
"""The pages whose own actions and links depend on the permissions on the cluster, which they therefore read anew."""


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
        is_local_only = not (settings.mechanisms or settings.token or settings.allows_anonymous)
        hosts = HostRules("console", settings.allowed_hosts, is_local_only=is_local_only)
        self._app = Guard(pages if settings.token is None else RequireToken(pages, settings.token), hosts)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._app(scope, receive, send)

    async def aclose(self) -> None:
        """Close all connections to the cluster."""
        await self._sessions.close()

    def _route(self, path: str, page: Page, *methods: str) -> Route:
        return Route(path, partial(self._respond, page), methods=list(methods))

    async def _respond(self, page: Page, request: Request) -> Response:
        session = self._sessions.find(request.cookies.get(cookie_name(request, "session"), ""))
        visit = Visit(request, self._settings, self._sessions, session, self._clock.wall_ms())
        if visit.needs_login and page is not login.log_in:
            await _discard_body(request)
            return await _without_login(visit, page)
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                if visit.is_post:
                    await _accept_form(visit)
                if page is not login.log_out:
                    await session.verify(VERIFY_SECONDS if visit.is_refresh else 0)
                    if not visit.needs_login:
                        visit.health = await session.health.read(is_refresh=visit.is_refresh)
                        max_age_seconds = 0 if page in _ABOUT_CLUSTER else PERMISSIONS_SECONDS
                        visit.offers.forbidden_on_cluster = await session.forbidden_on_cluster(max_age_seconds)
                with Doubts(visit.doubts.append).applied():
                    return await page(visit)
        except ClientDisconnect:
            return Response(status_code=400)
        except EXPECTED as error:
            if isinstance(error, SaslAuthenticationFailed) and session.user is not None:  # revoked or expired
                self._sessions.end(session)
                return await _without_login(visit, page)
            visit.has_unsent_form = visit.is_post and not visit.needs_login
            problem = explain(error, are_brokers_reachable=bool(visit.health.reports) and not visit.health.unanswered)
            return visit.render("problem.html", problem.status, problem=problem)


async def _accept_form(visit: Visit) -> None:
    await visit.read_form(MAX_LOGIN_BYTES if visit.needs_login else MAX_FORM_BYTES)
    if not secrets.compare_digest(visit.form.get("csrf", "").encode(), visit.session.csrf_token.encode()):
        raise Rejected(
            "The form was not sent, because it was opened under a login that has ended, or before a restart.", 403
        )


async def _discard_body(request: Request) -> None:
    """If nginx is still sending a large form when the response ends, it shows 502 instead of the login page."""
    size_bytes = 0
    with suppress(ClientDisconnect, TimeoutError):
        async with asyncio.timeout(TIMEOUT_SECONDS):
            async for chunk in request.stream():
                size_bytes += len(chunk)
                if size_bytes > MAX_FORM_BYTES:
                    return


async def _without_login(visit: Visit, page: Page) -> Response:
    if page is login.log_out:
        return await page(visit)
    undone = "form" if visit.is_post else None
    if page is records.show and "download" in visit.request.query_params:
        undone = "download"
    return login.ask_for_login(visit, _INTERRUPTED.get(page, undone))


async def _read_only(visit: Visit) -> Response:
    raise Rejected("This console is read-only.", 403)


async def _not_found(visit: Visit) -> Response:
    raise Rejected("There is no page at this address.", 404)
