"""Visit a console within the test's process."""

import html
import re
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import httpx

from ottla.console.app import Console
from ottla.console.settings import CLIENT_DEFAULTS, ConsoleSettings

PATIENT = replace(CLIENT_DEFAULTS, api_timeout_ms=60_000)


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
