"""Visit a console within the test's process."""

import html
import re
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import httpx

from ottla.server.console.app import Console
from ottla.server.console.settings import CLIENT_DEFAULTS, REGISTRY_DEFAULTS, ConsoleSettings, RegistryTarget

PATIENT = replace(CLIENT_DEFAULTS, api_timeout_ms=60_000)
TIME_LIMITS = (
    "server.console.pages.records.PROGRESS_SECONDS",
    "server.console.pages.resend.PATIENCE_SECONDS",
    "server.console.pages.resend.REGISTRY_SECONDS",
    "server.console.pages.selection.SUBJECT_SECONDS",
    "server.console.queries.health.MAX_SECONDS",
    "server.console.queries.lag.TIME_LAG_SECONDS",
    "server.console.queries.letters.PAGE_SECONDS",
    "server.console.queries.letters.SEARCH_SECONDS",
    "server.console.queries.outcomes.MAX_SECONDS",
    "server.console.sessions.PERMISSIONS_WAIT_SECONDS",
    "toolkit.manage.lag_causes.MAX_SECONDS",
    "toolkit.manage.losses.MAX_SECONDS",
    "toolkit.search.letters.SAMPLE_SECONDS",
    "toolkit.search.sampling.MAX_SECONDS",
)
"""The limits after which a page leaves something out."""


@asynccontextmanager
async def visiting(address, **settings):
    """Yield an HTTP client of a new console."""
    async with (
        aclosing(Console(ConsoleSettings(address, PATIENT, **settings))) as console,
        httpx.AsyncClient(transport=httpx.ASGITransport(console), base_url="http://localhost") as client,
    ):
        yield client


def text_of(markup):
    return " ".join(html.unescape(re.sub(r"<[^>]*>", "", markup)).split())


def rows(response):
    """Return the text of each table cell."""
    found = [re.findall(r"<td.*?</td>", row, re.DOTALL) for row in re.findall(r"<tr.*?</tr>", response.text, re.DOTALL)]
    return [list(map(text_of, cells)) for cells in found if cells]


async def values(client, path, **query):
    """Return the values in a table of records, following a search to its end."""
    response = await client.get(path, params={"from": "oldest", **query})
    shown = rows(response)
    while "data-partial" in response.text:
        response = await client.get(html.unescape(re.search(r'id="next".*?href="(.*?)"', response.text)[1]))
        shown += rows(response)
    assert response.status_code == 200
    return [row[4] for row in shown]


def form_of(response):
    """Return what a browser would send for the page's last form, untouched."""
    markup = response.text[response.text.rindex('<form method="post"') :]
    form = {}
    for tag, body in re.findall(r"(<(?:input|textarea|select)\b[^>]*>)(?:([^<]*)</textarea>)?", markup):
        name, value = (re.search(rf'\b{attribute}="([^"]*)"', tag) for attribute in ("name", "value"))
        if tag.startswith("<textarea"):
            form[name[1]] = html.unescape(body).removeprefix("\n").replace("\n", "\r\n")
        elif tag.startswith("<select"):
            options = markup[markup.index(tag) :].partition("</select>")[0]
            chosen = re.search(r'value="([^"]*)" selected', options) or re.search(r'value="([^"]*)"', options)
            form[name[1]] = html.unescape(chosen[1])
        elif "checkbox" not in tag or " checked" in tag:
            form[name[1]] = html.unescape(value[1]) if value else "on" * ("checkbox" in tag)
    return form


async def submit(client, path, **changes):
    """Open a form and send it with `changes`. A function changes a field's text, and None leaves it out."""
    form = form_of(await client.get(path))
    form |= {name: change(form[name]) if callable(change) else change for name, change in changes.items()}
    form = {name: value for name, value in form.items() if value is not None}
    return await client.post(path, data=form, follow_redirects=True)


async def confirm(client, warning, **changes):
    """Tick "Continue anyway" on a page that has stopped at a doubt, and send its form with `changes`."""
    return await client.post(warning.url, data=form_of(warning) | changes | {"anyway": "on"}, follow_redirects=True)


def field_errors(response):
    return {name: html.unescape(text) for name, text in re.findall(r'id="(\w+)-error"[^>]*>([^<]+)<', response.text)}


def with_registry(url):
    return RegistryTarget(url, settings=replace(REGISTRY_DEFAULTS, request_timeout_ms=60_000))
