"""Group pages for a streams group. The browser tests cover the other types."""

import asyncio
import re

import pytest

from ottla.client.sync import Producer
from tests.support.streams import NO_DELAYS, Member, settle
from tests.support.transactions import find_coordinators, retrying
from tests.support.web import request, serve_with_http
from tests.support.wire import Peer


@pytest.mark.slow
def test_streams_group_shows_its_lag_and_tasks(tmp_path):
    async def join():
        peer = await Peer.connect(server.address)
        await retrying(find_coordinators, peer)
        member = Member(peer, "m")
        await settle(member)
        assert await member.commit(0) == 0
        await peer.close()

    def text_of(path):
        return " ".join(re.sub("<[^>]*>", " ", request(server, path).text).split())

    with serve_with_http(tmp_path, settings=NO_DELAYS) as server, Producer(server.address) as producer:
        producer.send_many("t", [b"x"] * 5)
        asyncio.run(join())
        assert "g Stable streams t 4" in text_of("/groups")
        assert "Total lag 4" in text_of("/groups/offsets?id=g")
        assert "t-0 Active tasks: 0_0" in text_of("/groups/members?id=g")
