"""One request to a page: its parameters, its session and the ways to respond."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl, quote, unquote, urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response

from ottla._version import __version__
from ottla.client.registry.client import RegistryClient
from ottla.server.console import formats
from ottla.server.console.offers import Offers
from ottla.server.console.problems import Rejected
from ottla.server.console.queries.health import findings_in
from ottla.server.console.queries.registry import registry_client
from ottla.server.console.sessions import Sessions, VisitorSession
from ottla.server.console.settings import ConsoleSettings
from ottla.toolkit.manage.health import ClusterHealth
from ottla.toolkit.manage.unread import certainly_missed, describe_partial_count
from ottla.toolkit.search.parts import schema_format

MAX_FIELDS: Final = 50
MAX_NOTICE_BYTES: Final = 3000
"""A notice travels in a cookie, which must fit the 4 KiB that nginx allows for a response's headers."""
INT32_MAX: Final = 2**31 - 1
INT64_MAX: Final = 2**63 - 1


def url(path: str, /, **query: object) -> str:
    """Build a URL. Arbitrary names, such as group ids, belong in the query: browsers rewrite paths like `..`."""
    text = urlencode({name: value for name, value in query.items() if value is not None}, safe=":")
    return quote(path) + (f"?{text}" if text else "")


def cookie_name(request: Request, purpose: str) -> str:
    """Cookies ignore ports, so the name keeps two consoles on one host apart."""
    return f"ottla_{purpose}_{request.scope['server'][1]}"


def parse_integer(label: str, text: str, minimum: int = 0, maximum: int = INT32_MAX) -> int:
    """Parse a whole number, with or without thousands separators. Raises `Rejected`."""
    if re.fullmatch(r"\d{1,19}|\d{1,3}(,\d{3}){1,6}", text.strip()):
        value = int(text.strip().replace(",", ""))
        if minimum <= value <= maximum:
            return value
    raise Rejected(f"{label}: expected a whole number from {minimum} to {maximum:,}, got {text[:40]!r}")


def _as_cookie(messages: Sequence[str]) -> str:
    """Join and quote messages. If they are too long, drop whole ones, because half of a command would mislead."""
    for count in range(len(messages), 0, -1):
        value = quote(" ".join(messages[:count]).strip(), safe="")
        if len(value) <= MAX_NOTICE_BYTES:
            return value
    return "Done."  # the first message, which says what was done, has a very long name in it


_TEMPLATES: Final = Environment(
    loader=PackageLoader("ottla.server.console"),
    autoescape=True,
    undefined=StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.globals.update(version=__version__)
_TEMPLATES.filters.update(
    number=formats.number,
    up_to=formats.up_to,
    size=formats.size,
    duration=formats.duration,
    moment=formats.moment,
    sentence=formats.sentence,
    iso_moment=formats.iso_moment,
    clipboard_text=formats.clipboard_text,
    schema_format=schema_format,
    findings=findings_in,
    certainly_missed=certainly_missed,
    partial_count=describe_partial_count,
)


class Visit:
    """What a page function receives. Templates see it as `visit`."""

    def __init__(
        self, request: Request, settings: ConsoleSettings, sessions: Sessions, session: VisitorSession, now_ms: int
    ) -> None:
        self.request = request
        self.settings = settings
        self.sessions = sessions
        self.session = session
        self.admin = session.admin
        self.now_ms = now_ms
        self.path: str = request.scope["path"]
        self.is_post = request.method == "POST"
        self.is_refresh = "x-refresh" in request.headers and not self.is_post
        self.can_write = not settings.is_read_only
        self.needs_login = bool(settings.mechanisms) and session is sessions.anonymous
        self.offers = Offers(self.admin)
        self.form: Mapping[str, str] = {}
        self.doubts: list[str] = []
        """The likely mistakes in this request, which the page shows."""
        self.has_unsent_form = False
        """Whether a form has been turned away, and is not shown again. The browser then keeps what was typed."""
        self.health = ClusterHealth()
        """What the brokers have told this visitor. It stays empty until the visitor's login has been checked."""

    async def read_form(self, max_bytes: int) -> None:
        """Read a URL-encoded body. Raises `Rejected`."""
        body = bytearray()
        async for chunk in self.request.stream():
            body += chunk
            if len(body) > max_bytes:
                raise Rejected(f"The form is larger than {formats.size(max_bytes)}.", 413)
        try:
            pairs = parse_qsl(body.decode(), keep_blank_values=True, errors="strict", max_num_fields=MAX_FIELDS)
        except ValueError as error:
            raise Rejected(f"The form is malformed: {error}") from None
        self.form = {name: value.replace("\r\n", "\n") for name, value in pairs}  # browsers send newlines as CRLF

    async def while_connected[T](self, work: Awaitable[T]) -> T:
        """Await `work`, or cancel it and raise `ClientDisconnect` when the visitor leaves. Consumes the body."""

        async def watch() -> None:
            while (await self.request.receive())["type"] != "http.disconnect":
                pass

        working, watching = asyncio.ensure_future(work), asyncio.create_task(watch())
        try:
            await asyncio.wait([working, watching], return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                raise ClientDisconnect
            return working.result()
        finally:
            working.cancel()
            watching.cancel()

    @property
    def may_miss_groups(self) -> bool:
        """Whether a list of groups may be incomplete. With Describe on the cluster, a broker lists them all."""
        return not self.offers.on_cluster("DESCRIBE")

    @property
    def may_miss_others(self) -> bool:
        """Whether a list of topics, transactions or subjects may be incomplete.

        No permission on the cluster rules that out, and no broker tells a user that it is a super user.
        """
        return self.session.user is not None or not self.offers.has_all_on_cluster

    def registry(self) -> RegistryClient | None:
        """Return a client of the schema registry, if there is one. Raises `MissingExtra`."""
        if self.settings.registry is None:
            return None
        return registry_client(self.settings.registry, self.admin.cluster.settings if self.session.user else None)

    def text(self, name: str, default: str = "") -> str:
        """Return a parameter from the path, the form or the query."""
        sources = (self.request.path_params, self.form, self.request.query_params)
        return next((source[name] for source in sources if name in source), default)

    def integer(self, name: str, minimum: int = 0, maximum: int = INT32_MAX) -> int | None:
        """Return a numeric parameter, or None if it is empty. Raises `Rejected`."""
        return parse_integer(name, self.text(name), minimum, maximum) if self.text(name).strip() else None

    def relative(self, target: str) -> str:
        """Turn the result of `url` into a reference from this page, which holds under any prefix that a proxy adds."""
        depth = (self.request.scope.get("raw_path") or self.path.encode()).partition(b"?")[0].count(b"/") - 1
        return ("/".join([".."] * depth) or ".") + target

    def href(self, path: str, /, **query: object) -> str:
        """Return a reference to a page. Templates call it as `url`."""
        return self.relative(url(path, **query))

    def link(self, path: str = "", /, **changes: object) -> str:
        """Return a reference to this page, or to `path`, with changed query parameters; None removes one."""
        return self.href(path or self.path, **{**self.request.query_params, **changes})

    def render(self, template: str, status: int = 200, **values: object) -> Response:
        """Render a template, with the notice of the preceding action if there is one."""
        cookies = {} if self.is_refresh else self.request.cookies
        notices = {name: unquote(cookies.get(cookie_name(self.request, name), "")) for name in ("notice", "warning")}
        page = _TEMPLATES.get_template(template).render(values, visit=self, url=self.href, **notices)
        response = HTMLResponse(page, status)
        for name, text in notices.items():
            if text:
                self.set_cookie(response, name, "")
        return response

    def redirect(self, target: str, notice: str = "", *, warning: str = "") -> Response:
        """Continue at another page, which shows `notice`, this request's doubts and `warning` once."""
        response = RedirectResponse(self.relative(target), 303)
        doubts = [f"Likely mistake: {doubt}." for doubt in self.doubts]
        for name, messages in (("notice", [notice, *doubts]), ("warning", [warning])):
            if value := _as_cookie(messages):
                self.set_cookie(response, name, value)
        return response

    def set_cookie(self, response: Response, purpose: str, value: str, path: str | None = "/") -> None:
        """Set a cookie, or delete it if `value` is empty. Without a `path`, it belongs to this page's directory."""
        response.set_cookie(
            cookie_name(self.request, purpose),
            value,
            max_age=None if value else 0,
            path=path,
            httponly=True,
            samesite="lax",
            secure=self.request.headers.get("origin", "").startswith("https:"),  # also true behind a TLS proxy
        )


type Page = Callable[[Visit], Awaitable[Response]]
