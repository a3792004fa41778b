"""Positions in many partitions stay short in URLs."""

import asyncio
import html
import re

from ottla.server.console import cursors
from tests.server.console.support import rows, visiting


def test_a_long_cursor_is_stored_and_its_loss_is_reported(ottla_broker, monkeypatch):
    monkeypatch.setattr(cursors, "MAX_INLINE_LENGTH", 0)
    monkeypatch.setattr(cursors, "CAPACITY", 1)
    monkeypatch.setattr("ottla.server.console.pages.selection.PAGE_ROWS", 1)
    ottla_broker.create_topic("t", partitions=1)
    for value in "abc":
        ottla_broker.produce("t", value)

    async def check():
        async with visiting(ottla_broker.address) as client:
            first = await client.get("/topics/t")
            link = first.url.join(html.unescape(re.search(r'id="next".*?href="(.*?)"', first.text)[1]))
            assert link.params["cursor"].startswith("~")
            assert rows(await client.get(link))[0][4] == "b"
            assert (await client.get(link)).status_code == 410  # the next page's cursor has displaced it
            assert "records may be missing" in (await client.get("/topics/t/tail", params=link.params)).text

    asyncio.run(check())
